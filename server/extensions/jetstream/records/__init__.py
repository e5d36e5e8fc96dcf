"""The replicated records of mirrors and sources, and the states and translations that follow from them."""
