"""What a run needs to know about the rest of its conversation: earlier tasks, and earlier model responses."""
