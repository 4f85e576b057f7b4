"""What a client's calls are made of: publishing, results, schemas and traces."""
