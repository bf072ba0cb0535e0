"""The rules that hold back an undo which could do harm, or hand it to an operator."""
