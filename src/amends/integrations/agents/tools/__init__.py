"""What is known of an agent's tools before any of them is called. `toolbox` decides how each is recorded."""
