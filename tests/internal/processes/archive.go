package processes

import "github.com/flotilla-kv/flotilla/internal/testkit/wait"

// StartArchive starts flotilla backup archive for the directory dir, and waits until it has begun.
func (c *Cluster) StartArchive(dir, interval string) *Process {
	c.t.Helper()
	archive := Launch(c.t, c.binary(), "archive", c.Args("backup", "archive", dir, "--every", interval)...)
	archive.WaitLine("The archive begins", wait.Deadline)
	return archive
}
