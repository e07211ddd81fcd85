package topology

// drawLevel9 adds the commands of release 0.9.0.
func drawLevel9(_ *history, c Command) Command { return c }
