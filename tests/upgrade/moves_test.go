//go:build process && long

package upgrade

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// The shard that moves has about 16 MiB. At slowCopyRate, its copy outlasts a rolling restart, and the half minute for which
// a group keeps a new leader.
const (
	movedKeys, movedValueBytes = 256, 64 << 10
	slowCopyRate               = "64KiB"
)

func movedKey(i int) string { return fmt.Sprint("{moved}", i) }

func movedValue(i int) []byte {
	value := make([]byte, movedValueBytes)
	rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(value)
	return value
}

// TestMovesThroughAnUpgrade passes single moves between leaders of the last release and of this build, during the copy and
// during the verification. It rolls a cluster back during a move, and finishes the upgrade during another. Clients of the
// release write and delete keys of the moving shard throughout.
func TestMovesThroughAnUpgrade(t *testing.T) {
	release := releases.Latest()
	old, current := releasedBuild(t, release), currentBuild(t)
	const oldNode, newNode = 0, 1
	c := newCluster(t, []build{old, current, current}, cluster.Shape{Shards: 2, Groups: 2})
	c.SetSetting("balancing", "off")
	kv := c.Client()
	for i := range movedKeys {
		if _, err := kv.Put(t.Context(), movedKey(i), movedValue(i)); err != nil {
			t.Fatal(err)
		}
	}
	load := c.startLoad(loadProgram(t, release))
	lead := func(node int, groups ...uint64) {
		for _, group := range groups {
			processes.TransferLeader(c.Cluster, group, node)
		}
	}
	beginMove := func() *processes.Move {
		c.SetSetting("copy-rate", slowCopyRate)
		m := processes.StartMove(c.Cluster, movedKey(0))
		m.WaitCopies()
		return m
	}
	endMove := func(m *processes.Move) {
		c.SetSetting("copy-rate", "default")
		m.WaitVerified()
	}
	rollTo := func(b build) {
		for i := range c.Nodes {
			if c.builds[i] != b {
				c.restart(i, b)
				c.waitHealthy()
			}
		}
	}
	takeOverCopy := func(node int) {
		m := beginMove()
		lead(node, m.Target)
		m.WaitCopies()
		lead(node, m.Source)
		m.WaitCopies()
		endMove(m)
		t.Logf("%s has taken over a copy", c.builds[node].name)
	}
	takeOverVerification := func(node int) {
		c.SetSetting("copy-rate", "4MiB")
		m := processes.StartMove(c.Cluster, movedKey(0))
		m.WaitUntil("the hand-off", func(s *flotillav1.Move) bool { return s.Phase == "verifying" || s.Ended != "" })
		c.SetSetting("copy-rate", slowCopyRate)
		lead(node, m.Target, m.Source)
		t.Logf("%s has taken over a move in the phase %s", c.builds[node].name, m.Progress().Phase)
		endMove(m)
	}

	lead(newNode, 2, 3)
	takeOverCopy(oldNode)
	takeOverCopy(newNode)
	takeOverVerification(oldNode)
	takeOverVerification(newNode)

	t.Log("the way back")
	rollTo(current)
	m := beginMove()
	rollTo(old)
	m.WaitCopies()
	endMove(m)

	t.Log("the level rises")
	m = beginMove()
	rollTo(current)
	m.WaitCopies()
	c.waitSuccess("upgrade", "finish")
	m.WaitCopies()
	lead((c.Leader(m.Target)+1)%len(c.Nodes), m.Target, m.Source)
	endMove(m)
	processes.StartMove(c.Cluster, movedKey(0)).WaitVerified()

	c.checkLoad(load)
	for i := range movedKeys {
		if item, err := kv.Get(t.Context(), movedKey(i)); err != nil || !bytes.Equal(item.Value, movedValue(i)) {
			t.Fatalf("%s has %d bytes that differ from what was written (error %v)", movedKey(i), len(item.Value), err)
		}
	}
	c.checkReplicasEqual()
	c.MustVerify()
}
