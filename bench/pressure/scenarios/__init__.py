"""The runs of soak.py that check the answers of searches."""
