package catalog

// RunsScript reports whether a command has a script as its first argument. c is nil if there is no such command.
func RunsScript(c *Entry, args [][]byte) bool {
	return c != nil && c.Group == "scripting" && len(args) > 2
}

// MayPublish reports whether a command may publish a message. c is nil if there is no such command.
func MayPublish(c *Entry, args [][]byte) bool {
	return c != nil && (c.Name == "publish" || c.Name == "spublish" || RunsScript(c, args))
}
