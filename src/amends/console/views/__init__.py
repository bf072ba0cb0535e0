"""Read models: workflows, steps, timelines and incidents as the commands show them. No I/O."""
