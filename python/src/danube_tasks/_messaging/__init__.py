"""The building blocks of the client's methods: publishing, results, schemas and traces."""
