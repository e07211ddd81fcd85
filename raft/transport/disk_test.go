package transport

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestNodesReportHowFullTheirDisksAre(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t) // Their node IDs are 1 and 2. There is no node 9.
		if a.ForNode.DiskFull(2) != 0 || a.ForNode.DiskFull(9) != 0 {
			t.Error("a disk counts as full although no node has reported one")
		}
		b.ForNode.TellDiskFull(2 /* level */)
		wait.For(t, "a knows that b's disk is full", func() bool { return a.ForNode.DiskFull(2) == 2 })
		if b.ForNode.DiskFull(1) != 0 {
			t.Error("a's disk counts as full, but only b has reported one")
		}
		b.ForNode.TellDiskFull(0 /* level */)
		wait.For(t, "a knows that b's disk has space again", func() bool { return a.ForNode.DiskFull(2) == 0 })
	})
}
