"""The clients for programs without asyncio. Each wraps the asyncio class of the same name."""
