"""`amends init`: the first files of a project that adopts amends."""
