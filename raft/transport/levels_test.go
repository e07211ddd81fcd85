package transport

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// startNodeAtLevel starts a node whose build supports feature levels up to highest.
func startNodeAtLevel(t *testing.T, id raft.NodeID, highest uint32, log *bytes.Buffer) (*testNode, *protocol.Levels) {
	levels := protocol.NewLevels(highest, 8 /* prepared */, func(uint32) error { return nil })
	return startNode(t, nodeSpec{id: id, editOptions: func(o *Options) {
		o.Levels = levels
		o.Timing.RefusedPause = time.Millisecond
		o.Logger = slog.New(slog.NewTextHandler(log, nil))
	}}), levels
}

// TestPreparedNodesLeaveOlderBuilds prepares a node for feature level 9, which
// makes it require that level. The node must immediately stop exchanging
// messages with a build that supports only level 8, although their streams are
// open. Streams to other nodes must stay open.
func TestPreparedNodesLeaveOlderBuilds(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		// Read each log only after its node has stopped.
		var logs [3]bytes.Buffer
		a, levels := startNodeAtLevel(t, 1 /* id */, 9 /* highest */, &logs[0])
		oldNode, _ := startNodeAtLevel(t, 2 /* id */, 8 /* highest */, &logs[1])
		newNode, _ := startNodeAtLevel(t, 3 /* id */, 9 /* highest */, &logs[2])
		introduce(t, a, oldNode, newNode)
		awaitUp(t, a, oldNode, newNode)
		a.Send(oldNode.id, []raft.Message{numberedMessage(1)})
		oldNode.Send(a.id, []raft.Message{numberedMessage(1)})
		wait.For(t, "messages arrive at level 8", func() bool { return a.messageCount(oldNode.id) == 1 && oldNode.messageCount(a.id) == 1 })

		if err := levels.Prepare(9); err != nil {
			t.Fatal(err)
		}
		a.Send(oldNode.id, []raft.Message{numberedMessage(2)})
		oldNode.Send(a.id, []raft.Message{numberedMessage(2)})
		wait.For(t, "the two consider each other down", func() bool { return !a.Alive(oldNode.id) && !oldNode.Alive(a.id) })
		wait.For(t, "both refuse", func() bool { return a.Stats().StreamsRefused > 2 && oldNode.Stats().StreamsRefused > 2 })
		if a.messageCount(oldNode.id) != 1 || oldNode.messageCount(a.id) != 1 {
			t.Errorf("%d and %d messages arrived, want only those from before the level was raised", a.messageCount(oldNode.id), oldNode.messageCount(a.id))
		}
		if got := a.eventLine() + "; " + newNode.eventLine(); strings.Contains(got, "down 3") || strings.Contains(got, "down 1") {
			t.Errorf("a node of the same build was down: %s", got)
		}
		for i, n := range []*testNode{a, oldNode, newNode} {
			n.stop()
			const reason = "node 2 supports feature levels up to 8, but node 1 requires level 9: upgrade node 2 first, to release 0.9.0 or a later one"
			want := 1
			if n == newNode {
				want = 0
			}
			if got := strings.Count(logs[i].String(), reason); got != want {
				t.Errorf("node %d has logged the reason %d times, want %d:\n%s", n.id, got, want, logs[i].String())
			}
		}
	})
}

// TestMessagesOfANewerVersion checks that a message that only a newer build understands is reported as newer, not as
// malformed.
func TestMessagesOfANewerVersion(t *testing.T) {
	entry := &flotillav1.RaftMessage{Group: 1, From: 1, To: 2, Term: 1, Body: &flotillav1.RaftMessage_AppendEntries{
		AppendEntries: &flotillav1.AppendEntries{Entries: []*flotillav1.RaftEntry{{Index: 1, Term: 1, Kind: 99}}}}}
	body := &flotillav1.RaftMessage{Group: 1, From: 1, To: 2, Term: 1}
	body.ProtoReflect().SetUnknown([]byte{0xfa, 0x07, 0x00}) // This is an empty field 127.
	snapshot := &flotillav1.RaftMessage{Group: 1, From: 1, To: 2, Term: 1, Body: &flotillav1.RaftMessage_InstallSnapshot{
		InstallSnapshot: &flotillav1.InstallSnapshot{Snapshot: &flotillav1.SnapshotMark{Index: 1, Term: 1, Membership: []byte{99}}}}}
	for name, m := range map[string]*flotillav1.RaftMessage{"entry": entry, "body": body, "membership": snapshot} {
		ms, invalid, newerErr := decodeBatch(encodeAndDecode(t, &flotillav1.RaftBatch{Messages: []*flotillav1.RaftMessage{m}}), nil)
		if len(ms) != 0 || invalid != 1 || newerErr == nil || strings.Contains(newerErr.Error(), "malformed") {
			t.Errorf("unknown %s: %d messages were accepted and %d dropped, with error %v; want one dropped as coming from a newer version", name, len(ms), invalid, newerErr)
		}
	}
}
