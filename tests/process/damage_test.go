//go:build process

package process

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// newestFile returns the last file in a data dir that matches pattern. Pebble numbers its files in ascending order.
func newestFile(t *testing.T, dataDir string, pattern ...string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(append([]string{dataDir}, pattern...)...))
	if err != nil || len(names) == 0 {
		t.Fatalf("no %v in %s: %v", pattern, dataDir, err)
	}
	return slices.Max(names)
}

// rewriteFile rewrites a file in place, as a failing disk might, and returns its previous contents.
func rewriteFile(t *testing.T, path string, damage func(text []byte) []byte) (before []byte) {
	t.Helper()
	before, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, damage(slices.Clone(before)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return before
}

// logEnd returns the last segment of a node's log and the offsets of its frames, the checksummed units in which the log
// is written. The final offset is the end of the last frame. See raft/logstore/doc.go for the format.
func logEnd(t *testing.T, dataDir string) (path string, frameOffsets []int64) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dataDir, "log", "segments", "*.log"))
	if err != nil {
		t.Fatal(err)
	}
	newestNumber, text := uint64(0), []byte(nil)
	for _, p := range paths {
		file, err := os.ReadFile(p)
		if err != nil {
			t.Fatal(err)
		}
		if len(file) < 64 || string(file[:4]) != "FLSG" {
			continue
		}
		if number := binary.BigEndian.Uint64(file[4:]); number > newestNumber {
			path, newestNumber, text = p, number, file
		}
	}
	if path == "" {
		t.Fatalf("no log in %s", dataDir)
	}
	offset := int64(64)
	for number := binary.BigEndian.Uint64(text[28:]); offset+16 <= int64(len(text)); number++ {
		length := int64(binary.BigEndian.Uint32(text[offset:]))
		if length == 0 || offset+16+length > int64(len(text)) || binary.BigEndian.Uint64(text[offset+8:]) != number {
			break
		}
		frameOffsets = append(frameOffsets, offset)
		offset += 16 + length
	}
	return path, append(frameOffsets, offset)
}

// lastSegmentIsPartlyFull reports whether the last segment of a node's log has several frames, and room for more.
func lastSegmentIsPartlyFull(t *testing.T, dataDir string) bool {
	t.Helper()
	path, frameOffsets := logEnd(t, dataDir)
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return len(frameOffsets) > 16 && info.Size()-frameOffsets[len(frameOffsets)-1] > 64<<10
}

// waitEvidence waits until a node's evidence file, which records how far the log has been synced, covers most of the
// last log segment. The node can then detect the loss of half of that segment. See raft/logstore/doc.go for the format
// of the evidence file, which has two slots.
func waitEvidence(t *testing.T, dataDir string) {
	t.Helper()
	wait.NoError(t, func() error {
		path, frameOffsets := logEnd(t, dataDir)
		log, logErr := os.ReadFile(path)
		evidence, err := os.ReadFile(filepath.Join(dataDir, "log", "evidence"))
		if err := errors.Join(logErr, err); err != nil {
			return err
		}
		wantFrame, syncedFrame := binary.BigEndian.Uint64(log[frameOffsets[(len(frameOffsets)-1)*3/4]+8:]), uint64(0)
		for slot := range slices.Chunk(evidence, 4096) {
			syncedFrame = max(syncedFrame, binary.BigEndian.Uint64(slot[12:]))
		}
		if syncedFrame < wantFrame {
			return fmt.Errorf("the evidence file covers frame %d, want %d", syncedFrame, wantFrame)
		}
		return nil
	})
}

// TestCutLog damages the end of a stopped node's log. Only that node and one other, which is down, have the latest
// acknowledged writes. The node must detect the loss and refuse to vote. Otherwise the third node, which lacks these
// writes, could become leader. When all nodes are back, every acknowledged write must be present.
func TestCutLog(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	const intactNode, laggingNode, cutNode = 0, 1, 2
	r := rows{count: 2_000}
	for _, d := range []struct {
		name   string
		stop   func(node int)
		damage func(text []byte, frames []int64) []byte
	}{
		{"half of its last file after kill -9", c.Kill, func(text []byte, frames []int64) []byte {
			return text[:frames[len(frames)/2]]
		}},
		{"a bit of its last frame after SIGTERM", c.Stop, func(text []byte, frames []int64) []byte {
			text[frames[len(frames)-1]-1] ^= 1
			return text
		}},
	} {
		t.Log(d.name)
		c.Kill(laggingNode)
		r.seed++
		r.load(t, c.RESP(intactNode)) // only intactNode and cutNode store these rows
		for !lastSegmentIsPartlyFull(t, c.Nodes[cutNode].DataDir) {
			r.load(t, c.RESP(intactNode))
		}
		waitEvidence(t, c.Nodes[cutNode].DataDir)
		d.stop(cutNode)
		c.Kill(intactNode)
		path, frames := logEnd(t, c.Nodes[cutNode].DataDir)
		rewriteFile(t, path, func(text []byte) []byte { return d.damage(text, frames) })

		c.Start(laggingNode)
		c.Start(cutNode)
		c.Process(cutNode).WaitLine("the log was cut: all replicas are suspect", wait.Deadline)
		c.Process(laggingNode).WaitLine("flotilla: waiting for a leader of group", wait.Deadline)
		for _, args := range [][]string{{"put", "k", "v", "--server", c.GRPC(laggingNode)}, {"get", rowKey(0), "--server", c.GRPC(cutNode)}} {
			if stdout, stderr, code := c.Run(append(args, "--timeout", "2s")...); code != 1 {
				t.Errorf("%v: exit %d: %.100q %s; want exit 1, because a node with a cut log must not count toward a quorum", args, code, stdout, stderr)
			}
		}

		c.Start(intactNode)
		c.Settle()
		for i := range c.Nodes {
			r.check(t, c.RESP(i))
		}
		waitCaughtUp(t, c, cutNode)
		if keys := checkReplicasEqual(t, c); keys < r.count {
			t.Errorf("the replicas have %d keys, want %d", keys, r.count)
		}
		// The repaired node counts toward a quorum again.
		c.Kill(laggingNode)
		r.seed++
		r.load(t, c.RESP(intactNode))
		c.Start(laggingNode)
		c.Settle()
	}
}

// TestAnOlderCopy replaces a node's data dir with an older copy, which lacks writes that the node has acknowledged.
// The leaders detect this, and the node stops. After the next start, its replicas must catch up before they count
// toward a quorum.
func TestAnOlderCopy(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	const restoredNode = 2
	r := rows{count: 1_000}
	r.load(t, c.RESP(0))
	c.Stop(restoredNode)
	olderCopy := t.TempDir()
	if err := os.CopyFS(olderCopy, os.DirFS(c.Nodes[restoredNode].DataDir)); err != nil {
		t.Fatal(err)
	}
	c.Start(restoredNode)
	c.Settle()
	r.seed++
	r.load(t, c.RESP(0))
	waitCaughtUp(t, c, restoredNode)
	c.Stop(restoredNode)
	if err := errors.Join(os.RemoveAll(c.Nodes[restoredNode].DataDir), os.CopyFS(c.Nodes[restoredNode].DataDir, os.DirFS(olderCopy))); err != nil {
		t.Fatal(err)
	}

	c.Start(restoredNode)
	wantExitWithMessage(t, c.Process(restoredNode), "older copy", "tart the node again") // "Start" or "start"
	c.Start(restoredNode)
	c.Settle()
	waitCaughtUp(t, c, restoredNode)
	r.check(t, c.RESP(restoredNode))
	if keys := checkReplicasEqual(t, c); keys < r.count {
		t.Errorf("the replicas have %d keys, want %d", keys, r.count)
	}
	c.Kill(1) // the quorum now depends on the restored node
	r.seed++
	r.load(t, c.RESP(0))
}

// TestTwoCopiesRun starts a second node on a copy of a running node's data dir. Both would vote under one identity, so
// the other nodes accept messages only from the original, and the copy stops.
func TestTwoCopiesRun(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	const copiedNode = 1
	r := rows{count: 200}
	r.load(t, c.RESP(0))
	waitCaughtUp(t, c, copiedNode)
	for _, copyIsBehind := range []bool{false, true} {
		secondNode := c.AddNode()
		c.Nodes[secondNode].Name = c.Nodes[copiedNode].Name
		wait.NoError(t, func() error { // The running node may rename a file during the copy.
			dir := c.Nodes[secondNode].DataDir
			return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(c.Nodes[copiedNode].DataDir)))
		})
		if copyIsBehind {
			r.seed++
			r.load(t, c.RESP(0))
		}
		c.Start(secondNode)
		wantExitWithMessage(t, c.Process(secondNode), "is already running")
		waitKnownUp(t, c, copiedNode)
		waitCaughtUp(t, c, copiedNode)
		r.check(t, c.RESP(copiedNode))
	}
}

// waitKnownUp waits until the shard map lists node i as up at its current address.
func waitKnownUp(t *testing.T, c *processes.Cluster, i int) {
	t.Helper()
	wait.NoError(t, func() error {
		nodes := c.Map().Nodes
		if !slices.ContainsFunc(nodes, func(n *flotillav1.Node) bool { return n.Addr == c.GRPC(i) && n.State == "up" }) {
			return fmt.Errorf("%s is not among %v", c.GRPC(i), nodes)
		}
		return nil
	})
}

// TestDamagedFiles checks that a missing log stops a node with exit code 1 and one clear message. The node serves
// again once the files are back. A damaged manifest and damaged tables are repaired.
// A node that has lost its data dir is removed and joins again. No data is lost.
func TestDamagedFiles(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	const victim = 2
	r := rows{count: 20_000, seed: 1}
	r.load(t, c.RESP(0))

	t.Log("a log that is gone")
	c.Kill(victim)
	segments := filepath.Join(c.Nodes[victim].DataDir, "log", "segments")
	if err := os.Rename(segments, segments+".away"); err != nil {
		t.Fatal(err)
	}
	c.Start(victim)
	wantExitWithMessage(t, c.Process(victim), "the node's log is lost", c.Nodes[victim].DataDir)
	if err := errors.Join(os.RemoveAll(segments), os.Rename(segments+".away", segments)); err != nil {
		t.Fatal(err)
	}
	t.Log("data that Pebble refuses")
	manifest := newestFile(t, c.Nodes[victim].DataDir, "state", "pebble", "MANIFEST-*")
	rewriteFile(t, manifest, func(text []byte) []byte {
		text[10] ^= 1
		return text
	})
	r.seed++
	r.load(t, c.RESP(0)) // the other nodes keep serving
	c.Start(victim)
	c.WaitReady(victim)
	wait.For(t, "the copies", func() bool { return c.Metric(victim, "flotilla_replicas_damaged") == 0 })
	waitCaughtUp(t, c, victim)
	checkReplicasEqual(t, c)

	t.Log("damaged data")
	c.Stop(victim)
	tables, err := filepath.Glob(filepath.Join(c.Nodes[victim].DataDir, "state", "pebble", "*.sst"))
	if err != nil || len(tables) == 0 {
		t.Fatalf("no tables after SIGTERM: %v", err)
	}
	for _, table := range tables {
		rewriteFile(t, table, func(text []byte) []byte {
			// Damage the data blocks, but not the index that follows them.
			for offset := 1000; offset < len(text)*9/10; offset += 1000 {
				text[offset] ^= 1
			}
			return text
		})
	}
	c.Start(victim)
	c.WaitReady(victim)
	wait.For(t, "the repair", func() bool {
		return c.Metric(victim, "flotilla_damage_found_total") > 0 && c.Metric(victim, "flotilla_replicas_damaged") == 0
	})
	r.check(t, c.RESP(victim))

	t.Log("the node is taken out, its data dir emptied, and it joins again")
	oldID := c.ID(victim)
	c.Stop(victim)
	c.Settle() // wait until the node is marked down
	c.MustRun("node", "remove", c.Nodes[victim].Name)
	if err := os.RemoveAll(c.Nodes[victim].DataDir); err != nil {
		t.Fatal(err)
	}
	c.Start(victim)
	c.WaitReady(victim)
	waitFullyReplicated(t, c, 0, 3)
	if id := c.ID(victim); id == oldID {
		t.Errorf("the emptied node rejoined with its old ID %d, want a new one", id)
	}
	r.check(t, c.RESP(victim))
	if keys := checkReplicasEqual(t, c); keys != r.count {
		t.Errorf("the replicas have %d keys, want %d", keys, r.count)
	}
}

// wantExitWithMessage checks that a process exits with code 1, and that its last message contains all words. A message
// is a line that begins with "flotilla: ", unlike a log line.
func wantExitWithMessage(t *testing.T, p *processes.Process, words ...string) {
	t.Helper()
	if code := p.WaitExit(wait.Deadline); code != 1 {
		t.Errorf("%s exits with %d, want 1", p.Name, code)
	}
	lastMessage := ""
	for _, line := range lines(p.Tail(100)) {
		if strings.HasPrefix(line, "flotilla: ") {
			lastMessage = line
		}
	}
	for _, word := range words {
		if !strings.Contains(lastMessage, word) {
			t.Errorf("the last message of %s is %q, want it to contain %q", p.Name, lastMessage, word)
		}
	}
	t.Log(lastMessage)
}
