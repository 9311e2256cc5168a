"""Code that the registry and the console share: listening, checks of requests, and logins."""
