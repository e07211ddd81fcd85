package shardkv

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// encodeCommands encodes the commands of one caller. Each command has one operation.
func encodeCommands(kind frame.Kind, ops ...*flotillav1.Op) (encoded []byte) {
	for _, op := range ops {
		key, _ := wire.OpKey(op)
		if run := op.GetRun(); run != nil {
			key = run.Args[run.Keys[0]]
		}
		head := frame.Head{Kind: kind, Shard: uint32(shardmap.Shard(key, 4)), HasSameCaller: true}
		encoded = wire.AppendCommand(encoded, head, op)
	}
	return encoded
}

// frameRequest returns a frame: one request with the commands of several callers. The given shard supplies its
// sequence number.
func (w *txnGroups) frameRequest(shard shardmap.ShardID, callers ...[]byte) *flotillav1.Request {
	q := w.numberedRequest(shard)
	for _, commands := range callers {
		q.Frame = frame.Join(q.Frame, commands)
	}
	return q
}

// doFrame sends a frame and formats its results: a value, a number or a reply for each command, or "-" if the command
// was refused.
func (w *txnGroups) doFrame(q *flotillav1.Request) string {
	w.Helper()
	return describeAnswers(q, w.wantCode(w.do(q), flotillav1.Code_OK))
}

func describeAnswers(q *flotillav1.Request, r *flotillav1.Response) string {
	var texts []string
	kind, _ := frame.Check(q.Frame, 4)
	for answer, rest, ok := frame.CutAnswer(r.Frame); ok; answer, rest, ok = frame.CutAnswer(rest) {
		var result frame.Result
		result.Cut(answer)
		if got, _ := reply.Decode(result.Value); kind&frame.Programs != 0 {
			result.Value, result.Number = got.Data, got.N
		}
		switch {
		case len(answer) == 0:
			texts = append(texts, "-")
		case len(result.Value) > 0:
			texts = append(texts, string(result.Value))
		default:
			texts = append(texts, fmt.Sprint(result.Number))
		}
	}
	return strings.Join(texts, " ")
}

func (w *txnGroups) wantAnswers(q *flotillav1.Request, want string) {
	w.Helper()
	if got := w.doFrame(q); got != want {
		w.Errorf("the answers are %q, want %q", got, want)
	}
}

// commandEncoder encodes commands that increment or read keys, either as plain operations or as programs (Redis
// commands). programFlag is frame.Programs for the latter, and otherwise 0.
type commandEncoder struct{ programFlag frame.Kind }

func (c commandEncoder) incr(keys ...string) []byte {
	return c.encode(frame.Writes, "incr", wireIncr, keys)
}
func (c commandEncoder) get(keys ...string) []byte { return c.encode(0, "get", wireGet, keys) }

func (c commandEncoder) encode(kind frame.Kind, name string, plainOp func(string) *flotillav1.Op, keys []string) []byte {
	var ops []*flotillav1.Op
	for _, key := range keys {
		ops = append(ops, plainOp(key))
		if c.programFlag != 0 {
			ops[len(ops)-1] = wireRun(name, key)
		}
	}
	return encodeCommands(kind|c.programFlag, ops...)
}

// inBothKinds runs a test twice: with frames of plain operations, and with frames of programs.
func inBothKinds(t *testing.T, test func(*testing.T, *txnGroups, commandEncoder)) {
	for name, c := range map[string]commandEncoder{"operations": {}, "programs": {frame.Programs}} {
		t.Run(name, func(t *testing.T) { withTxnGroups(t, func(t *testing.T, w *txnGroups) { test(t, w, c) }) })
	}
}

// keyInSameShard returns another key in the same shard.
func keyInSameShard(key string) string { return "{" + key + "}beside" }

// TestAFrameIsOneCommand checks that a frame of writes takes one log entry, and a frame of reads one read index.
func TestAFrameIsOneCommand(t *testing.T) {
	inBothKinds(t, func(t *testing.T, w *txnGroups, c commandEncoder) {
		a, b, host := keyIn(0), keyIn(1), w.participant.host
		entriesBefore, q := host.committedEntries(), w.frameRequest(1, c.incr(a, b, a), c.incr(a))
		w.wantAnswers(q, "1 1 2 3")
		w.wantAnswers(q, "1 1 2 3") // A retry gets the same results.
		indexesBefore := len(host.readIndexCalls)
		w.wantAnswers(w.frameRequest(1, c.get(b, a, keyInSameShard(a))), "1 3 0")
		if n := host.committedEntries() - entriesBefore; n != 2 || len(host.readIndexCalls) != indexesBefore+1 {
			t.Errorf("two frames of writes took %d entries, want 2; a frame of reads took %d read indexes, want 1", n, len(host.readIndexCalls)-indexesBefore)
		}
	})
}

// TestAFrameWaitsForNoLock checks that a command on a locked key is refused, and so are its caller's later commands on
// that shard. Commands on other shards succeed. The refusal is recorded, so an outcome request reports it.
func TestAFrameWaitsForNoLock(t *testing.T) {
	inBothKinds(t, func(t *testing.T, w *txnGroups, c commandEncoder) {
		lockedKey, unlockedKey := keyIn(0), keyIn(1)
		w.lockKeyOfShard0()
		q := w.frameRequest(0, c.incr(unlockedKey, lockedKey, keyInSameShard(lockedKey), unlockedKey))
		w.wantAnswers(q, "1 - - 2")
		w.wantAnswers(w.frameRequest(0, c.get(lockedKey, keyInSameShard(lockedKey), unlockedKey), c.get(keyInSameShard(lockedKey))), "- - 2 0")
		// The commands of a frame are numbered from 1.
		for command, want := range map[uint32]flotillav1.OutcomeState{
			1: flotillav1.OutcomeState_APPLIED, 2: flotillav1.OutcomeState_NOT_APPLIED,
			4: flotillav1.OutcomeState_APPLIED,
		} {
			s := q.Session
			outcome := &flotillav1.Outcome{ClientId: s.ClientId, BirthMs: s.BirthMs, Seq: s.Seq, Command: command}
			if r := w.do(&flotillav1.Request{Group: q.Group, Outcome: outcome}); r.Outcome != want {
				t.Errorf("the outcome of command %d is %v, want %v", command, r, want)
			}
		}
	})
}

func TestAFrameWithAShardOfAnotherGroup(t *testing.T) {
	inBothKinds(t, func(t *testing.T, w *txnGroups, c commandEncoder) {
		w.wantAnswers(w.frameRequest(0, c.incr(keyIn(2), keyIn(1))), "- 1")
		w.wantAnswers(w.frameRequest(0, c.get(keyIn(2), keyIn(1))), "- 1")
		q := w.frameRequest(2, c.incr(keyIn(1)))
		q.Group = uint64(w.participant.id)
		w.wantCode(w.participant.do(q), flotillav1.Code_MOVED)
	})
}

// TestAnInvalidPartOfAFrameIsRefusedAlone checks that an invalid command in a frame has no effect, and does not affect
// the valid commands.
func TestAnInvalidPartOfAFrameIsRefusedAlone(t *testing.T) {
	inBothKinds(t, func(t *testing.T, w *txnGroups, c commandEncoder) {
		wrongShard := c.incr(keyIn(0))
		wrongShard[1] = 1 // Overwrite the command's shard.
		garbage := frame.End(append(frame.Begin(nil, frame.Head{Kind: frame.Writes | c.programFlag}), 0xff, 0xff), 0)
		writeAsRead := c.incr(keyIn(0))
		writeAsRead[0] &^= byte(frame.Writes)
		w.wantAnswers(w.frameRequest(0, wrongShard, garbage, c.incr(""), c.incr(keyIn(0))), "- - - 1")
		w.wantAnswers(w.frameRequest(0, writeAsRead, c.get(keyIn(0))), "- 1")
		w.wantCode(w.do(w.frameRequest(0, c.incr(keyIn(0)), c.get(keyIn(0)))), flotillav1.Code_INVALID)
		unnumbered := w.frameRequest(0, c.incr(keyIn(0)))
		unnumbered.Session = nil
		w.wantCode(w.do(unnumbered), flotillav1.Code_INVALID)
	})
}

func TestLargeValuesStayOutOfFrames(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		pagedKey, largeKey := keyIn(0), keyIn(1)
		w.wantCode(w.do(w.numberedRequest(0, wirePut(pagedKey, strings.Repeat("v", 300<<10)))), flotillav1.Code_OK)
		w.wantCode(w.do(w.numberedRequest(1, wirePut(largeKey, strings.Repeat("v", 20<<10)))), flotillav1.Code_OK)
		w.wantAnswers(w.frameRequest(0, commandEncoder{}.get(pagedKey, keyInSameShard(largeKey))), "- 0")
		swap := wirePut(largeKey, "small")
		swap.GetPut().Previous = true
		w.wantAnswers(w.frameRequest(0, encodeCommands(frame.Writes, swap, wireIncr(keyInSameShard(pagedKey)))), "- 1")
	})
}

func wireScript(code, key string) *flotillav1.Op {
	op := wireRun("eval", code, "1", key)
	op.GetRun().Keys = []uint32{3}
	return op
}

// TestScriptsInAFrameAreConfined checks that no script delays the other commands of its frame, and that a refused
// script has no effect.
func TestScriptsInAFrameAreConfined(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		const incr = "local n = redis.call('incr', KEYS[1]) "
		var callers [][]byte
		for _, code := range []string{
			"while true do end",
			"redis.call('get', '" + keyIn(1) + "')", // An earlier command has already loaded this key.
			"redis.call('publish', 'channel', 'message')",
			"return n",
		} {
			callers = append(callers, encodeCommands(frame.Writes|frame.Programs, wireScript(incr+code, keyIn(0))))
		}
		firstCommand := commandEncoder{frame.Programs}.incr(keyIn(1))
		w.wantAnswers(w.frameRequest(0, append([][]byte{firstCommand}, callers...)...), "1 - - - 1")
	})
}

// holdingHost is a host that holds proposals back until the test releases them.
type holdingHost struct {
	Host
	pending chan func()
}

func (h holdingHost) Propose(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.pending <- func() { h.Host.Propose(g, command, done) }
}

// whileTheLogIsHeld submits requests one after another, and only then commits their entries. It returns their
// responses.
func (w *txnGroups) whileTheLogIsHeld(requests ...*flotillav1.Request) []*flotillav1.Response {
	b, answers := w.participant, make([]*flotillav1.Response, len(requests))
	log := holdingHost{b.host, make(chan func(), 16)}
	b.server.Attach(log)
	defer b.server.Attach(b.host)
	for i := range requests {
		b.server.Submit(w.Context(), requests[i:i+1], func(r *flotillav1.Response) { answers[i] = r })
		synctest.Wait()
	}
	for len(log.pending) > 0 {
		(<-log.pending)()
		synctest.Wait()
	}
	return answers
}

// TestAConflictConcernsOneShard commits a plain write after a frame of programs has run, but before the frame's entry.
// Only the command on the written shard must be refused.
func TestAConflictConcernsOneShard(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		q := w.frameRequest(0, commandEncoder{frame.Programs}.incr(keyIn(0), keyIn(1)))
		answers := w.whileTheLogIsHeld(w.numberedRequest(1, wirePut(keyIn(1), "10")), q)
		if got := describeAnswers(q, answers[1]); got != "1 -" || w.readValue(1) != "10" {
			t.Errorf("the answers are %q, and the key has %q; want \"1 -\" and 10", got, w.readValue(1))
		}
		w.wantAnswers(q, "1 -") // A retry gets the recorded results.
	})
}

// TestAFrameWaitsOnlyForQuickPrograms sends a frame while an earlier program holds one of its keys. The frame must wait
// only if that program is known to be quick.
func TestAFrameWaitsOnlyForQuickPrograms(t *testing.T) {
	script := wireScript("return redis.call('incr', KEYS[1])", keyIn(1)) // This script might take long.
	for firstOp, want := range map[*flotillav1.Op]string{wireRun("incr", keyIn(1)): "1 2", script: "1 -"} {
		withTxnGroups(t, func(t *testing.T, w *txnGroups) {
			q := w.frameRequest(0, commandEncoder{frame.Programs}.incr(keyIn(0), keyIn(1)))
			if got := describeAnswers(q, w.whileTheLogIsHeld(w.numberedRequest(1, firstOp), q)[1]); got != want {
				t.Errorf("after %v the answers are %q, want %q", firstOp, got, want)
			}
		})
	}
}

func TestAFrameQueuesBehindNoSlowProgram(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		quickOp, script := wireRun("incr", keyIn(1)), wireScript("return redis.call('incr', KEYS[1])", keyIn(1))
		requests := []*flotillav1.Request{w.numberedRequest(1, quickOp), w.numberedRequest(1, script)}
		q := w.frameRequest(0, commandEncoder{frame.Programs}.incr(keyIn(0), keyIn(1)))
		if got := describeAnswers(q, w.whileTheLogIsHeld(append(requests, q)...)[2]); got != "1 -" {
			t.Errorf("the answers are %q, want \"1 -\"", got)
		}
	})
}

// TestAnUnknownChangeToAUserHoldsUpNoOther sends a command that needs a revision of its user which the node has not seen
// yet. That command must be refused, so that the other commands of the frame need not wait for the revision.
func TestAnUnknownChangeToAUserHoldsUpNoOther(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		command := wireRun("incr", keyIn(0))
		command.GetRun().User, command.GetRun().UserRevision = "app", 1<<40
		userCommands := encodeCommands(frame.Writes|frame.Programs, command)
		w.wantAnswers(w.frameRequest(0, userCommands, commandEncoder{frame.Programs}.incr(keyIn(0))), "- 1")
	})
}

// TestFramesThatWaitShareAnEntry checks that waiting frames are merged, so that a key that all nodes use costs two
// entries, however many nodes send a frame at the same time.
func TestFramesThatWaitShareAnEntry(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		entriesBefore, incr := w.participant.host.committedEntries(), commandEncoder{frame.Programs}.incr(keyIn(0))
		requests := []*flotillav1.Request{w.frameRequest(0, incr), w.frameRequest(1, incr), w.frameRequest(0, incr)}
		for i, r := range w.whileTheLogIsHeld(requests...) {
			if got := describeAnswers(requests[i], r); got != fmt.Sprint(i+1) {
				t.Errorf("frame %d returned %q, want %d", i, got, i+1)
			}
		}
		if n := w.participant.host.committedEntries() - entriesBefore; n != 2 {
			t.Errorf("three frames took %d entries, want 2", n)
		}
	})
}

// TestAFrameReadsNoKeyThatHasExpiredByTheClock checks that a frame refuses to read a key that has expired by the clock
// but not yet by group time. Such a read needs the leader to commit the time first.
func TestAFrameReadsNoKeyThatHasExpiredByTheClock(t *testing.T) {
	inBothKinds(t, func(t *testing.T, w *txnGroups, c commandEncoder) {
		put := wirePut(keyIn(0), "v")
		put.GetPut().TtlMs = 1
		w.wantCode(w.do(w.numberedRequest(0, put)), flotillav1.Code_OK)
		w.wantAnswers(w.frameRequest(0, c.get(keyIn(0))), "v")
		w.participant.server.Attach(fastClockHost{w.participant.host})
		w.wantAnswers(w.frameRequest(0, c.get(keyIn(0)), c.get(keyIn(0), keyIn(1))), "- - 0")
	})
}

// fastClockHost is a host whose clock is 2 ms ahead.
type fastClockHost struct{ Host }

func (h fastClockHost) GroupClock(g raft.GroupID) int64 { return h.Host.GroupClock(g) + 2 }
