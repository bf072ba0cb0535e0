"""Signatures on operator decisions: what is signed, which keys are trusted, and which records count. No I/O."""
