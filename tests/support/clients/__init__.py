"""STAN and JetStream clients for tests, and the loads and sessions that they run."""
