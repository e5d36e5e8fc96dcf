"""The asyncio implementation of the streaming client."""
