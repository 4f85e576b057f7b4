# Publishes the manual on GitHub Pages. See docs/design/site.md.
name: Site

on:
  push:
    branches: [main]
  workflow_dispatch:

# Each job asks for the permissions that it needs.
permissions: {}

# An older build must not replace a newer one.
concurrency: site

jobs:
  build:
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      pages: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: pages
        uses: actions/configure-pages@v6
      - name: Check and build the site
        env:
          DANUBE_SITE_URL: ${{ steps.pages.outputs.base_url }}
          DANUBE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/tree/${{ github.sha }}
        run: cargo xtask verify site
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site/dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5
