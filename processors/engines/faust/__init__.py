"""The Faust engine. It is the only code that imports faust, aiokafka and mode. Does I/O."""
