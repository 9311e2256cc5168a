"""`Processor`: handles each record exactly once, with state that a changelog topic keeps."""
