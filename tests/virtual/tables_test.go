package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// damageAnyTable flips a random bit in a random table of a node. Sometimes it truncates the table at that offset
// instead.
func damageAnyTable(t *testing.T, rng *rand.Rand, dataDir string) {
	tables := bitrot.Tables(dataDir)
	table := tables[rng.IntN(len(tables))]
	content, _ := os.ReadFile(table)
	f, err := os.OpenFile(table, os.O_WRONLY, 0)
	if err != nil {
		return // A compaction has just deleted it.
	}
	defer f.Close()
	if len(content) == 0 {
		return
	}
	offset := rng.IntN(len(content))
	if rng.IntN(8) == 0 {
		t.Logf("truncating %s to %d of %d bytes", table, offset, len(content))
		err = f.Truncate(int64(offset))
	} else {
		t.Logf("flipping a bit in byte %d of %d of %s", offset, len(content), table)
		_, err = f.WriteAt([]byte{content[offset] ^ 1<<rng.IntN(8)}, int64(offset))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// hasIntactFiles makes a node check all its files, and reports whether it found no damage.
func hasIntactFiles(t *testing.T, c *nodetest.Cluster, node int) bool {
	stream, err := flotillav1.NewVerifierClient(c.Conn(node)).CheckFiles(t.Context(), &flotillav1.CheckFilesRequest{NodeId: c.ID(node)})
	findings := 0
	for err == nil {
		var progress *flotillav1.CheckProgress
		progress, err = stream.Recv()
		findings += len(progress.GetFiles()) + len(progress.GetVerdicts())
	}
	return findings == 0 && errors.Is(err, io.EOF)
}

// TestAnyByteOfASmallTable damages random bytes of small tables. In a small cluster, all replicas of a node share
// table blocks, including the config group's replica.
func TestAnyByteOfASmallTable(t *testing.T) {
	t.Parallel()
	for seed := range size.Choose(t, 1, 12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				damageSmallTables(t, c, rand.New(rand.NewPCG(uint64(seed), 0)), size.Choose(t, 2, 6) /* rounds */)
			})
		})
	}
}

func damageSmallTables(t *testing.T, c *nodetest.Cluster, rng *rand.Rand, rounds int) {
	c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 4})
	kv, want := c.Client(), map[string]string{}
	writeAndVerify := func() {
		for range 10 {
			key := fmt.Sprint("small", rng.IntN(40))
			want[key] += "x"
			if _, err := kv.Append(t.Context(), key, []byte("x")); err != nil {
				t.Fatal(err)
			}
		}
		for key, value := range want {
			if item, err := kv.Get(t.Context(), key); string(item.Value) != value {
				t.Fatalf("%s is %q (error %v), want %q", key, item.Value, err, value)
			}
		}
	}
	for round := range rounds {
		writeAndVerify()
		victim := rng.IntN(3)
		c.Stop(victim)
		if round%2 == 0 {
			damageAnyTable(t, rng, c.Nodes[victim].DataDir)
		}
		c.Start(victim)
		c.WaitReady(victim)
		if round%2 == 1 {
			damageAnyTable(t, rng, c.Nodes[victim].DataDir)
		}
		writeAndVerify()
		wait.For(t, "the repair", func() bool {
			if !c.IsRunning(victim) {
				t.Fatal("the node has stopped")
			}
			return c.Metric(victim, "flotilla_replicas_damaged") == 0 && hasIntactFiles(t, c, victim)
		})
		c.Settle()
	}
	writeAndVerify()
}

// TestASingleNodeContinuesWhenItsDamageIsGone checks that a single node recovers from a transient fault, although it
// has no other replica to repair from.
func TestASingleNodeContinuesWhenItsDamageIsGone(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1})
		r, kv := &coldRows{Cluster: c, t: t}, c.Client()
		for _, key := range []string{"a", "b", "c", "d", "e"} {
			if _, err := kv.Put(t.Context(), key, coldValue(key)); err != nil {
				t.Fatal(err)
			}
		}
		r.restart(0)
		blobFiles := bitrot.Blobs(c.Nodes[0].DataDir)
		intactContents := map[string][]byte{}
		for _, path := range blobFiles {
			intactContents[path], _ = os.ReadFile(path)
		}
		r.flipBit(0, "c")
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if _, err := kv.Append(ctx, "c", nil); err == nil {
			t.Fatal("an append to the damaged key has succeeded")
		}
		for path, content := range intactContents {
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(2 * time.Minute)
		r.waitRepaired(0)
		r.checkValue(kv, "c")
	})
}
