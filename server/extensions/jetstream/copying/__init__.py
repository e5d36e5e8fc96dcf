"""What mirrors and sources have in common: their stages and checks, and the headers of copied messages."""
