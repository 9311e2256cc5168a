"""The transaction coordinator without I/O: transactional ids, their states and their records."""
