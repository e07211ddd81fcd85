package shortcut

import (
	"errors"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The shards of the test's map, named after what node 1 is in their groups.
const (
	voterShard = iota
	learnerShard
	strangerShard
	otherVoterShard
)

// world is node 1 with one lane. It records where each request goes, and leaves the responses to the test.
type world struct {
	t        *testing.T
	id       raft.NodeID
	shardMap *shardmap.Map
	moment   int64
	lane     *Lane

	atReplica []pending
	atRouter  []pending
	delivered []*flotillav1.Response
}

type pending struct {
	request *flotillav1.Request
	done    func(*flotillav1.Response, error)
}

func (p pending) answer(code flotillav1.Code) { p.done(&flotillav1.Response{Code: code}, nil) }

func inWorld(t *testing.T, test func(*testing.T, *world)) {
	bubble.Test(t, func(t *testing.T) {
		w := &world{t: t, id: 1, shardMap: new(shardmap.Map)}
		for i, member := range []shardmap.Member{{Node: 1}, {Node: 1, Learner: true}, {Node: 3}, {Node: 1}} {
			id := raft.GroupID(2 + i)
			w.shardMap.Shards = append(w.shardMap.Shards, shardmap.Assignment{Group: id})
			w.shardMap.Groups = append(w.shardMap.Groups, shardmap.Group{ID: id, Members: []shardmap.Member{{Node: 2}, member}})
		}
		w.lane = New(Node{
			ID:  func() raft.NodeID { return w.id },
			Map: func() *shardmap.Map { return w.shardMap },
			Submit: func(requests []*flotillav1.Request, done func(*flotillav1.Response)) {
				w.atReplica = append(w.atReplica, pending{requests[0], func(r *flotillav1.Response, _ error) { done(r) }})
			},
			ShareMoment: func(moment int64) int64 {
				w.moment = max(w.moment, moment)
				return w.moment
			},
		}).NewLane(w)
		w.lane.SetSerial()
		test(t, w)
	})
}

// Submit and SetSerial implement RoutedLane.
func (w *world) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	w.atRouter = append(w.atRouter, pending{q, done})
}
func (w *world) SetSerial() {}

func (w *world) ReadTogether(_ time.Duration, _ snapshot.Scope, read func(*snapshot.Snapshot) error) error {
	return read(nil)
}

func frameOf(kind frame.Kind, shard uint32) *flotillav1.Request {
	commands := frame.End(frame.Begin(nil, frame.Head{Kind: kind, Shard: shard}), 0)
	return &flotillav1.Request{Frame: commands, TimeoutMs: 10_000, ReplyBytes: 77, Owner: 9}
}

// readOf returns a frame with one read for each of the shards.
func readOf(shards ...uint32) *flotillav1.Request {
	q := frameOf(0, shards[0])
	for _, shard := range shards[1:] {
		q.Frame = frame.Join(q.Frame, frameOf(0, shard).Frame)
	}
	return q
}

func (w *world) submit(q *flotillav1.Request) *world {
	w.lane.Submit(q, func(r *flotillav1.Response, _ error) { w.delivered = append(w.delivered, r) })
	return w
}

func (w *world) takeAtReplica() pending {
	w.t.Helper()
	return w.takeOnly(&w.atReplica, "the replica")
}

func (w *world) takeAtRouter() pending {
	w.t.Helper()
	return w.takeOnly(&w.atRouter, "the router")
}

func (w *world) takeOnly(list *[]pending, name string) pending {
	w.t.Helper()
	if len(*list) != 1 || len(w.atReplica)+len(w.atRouter) != 1 {
		w.t.Fatalf("the replica has %d requests and the router %d, want only one, at %s", len(w.atReplica), len(w.atRouter), name)
	}
	p := (*list)[0]
	*list = nil
	return p
}

func TestTheOwnReplicaAnswersAFrameOfReads(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		read := w.submit(frameOf(frame.Programs, otherVoterShard)).takeAtReplica()
		q := read.request
		if !q.Nearby || q.Group != 5 || q.Shard != otherVoterShard || q.ReplyBytes != 77 || q.Owner != 9 {
			t.Errorf("the replica got %v, want a nearby read for group 5, with the caller's limit and owner", q)
		}
		if got := time.Duration(q.TimeoutMs) * time.Millisecond; got != localread.ShortTimeout {
			t.Errorf("the replica has %v, want %v", got, localread.ShortTimeout)
		}
		response := &flotillav1.Response{Moment: 42}
		read.done(response, nil)
		if len(w.delivered) != 1 || w.delivered[0] != response || w.moment != 42 {
			t.Errorf("delivered %v, and the clients' moment is %d; want the response, and its moment", w.delivered, w.moment)
		}
	})
}

func TestWhatTakesTheUsualWay(t *testing.T) {
	for name, arrange := range map[string]func(*world) *flotillav1.Request{
		"a write":              func(*world) *flotillav1.Request { return frameOf(frame.Writes, voterShard) },
		"operations":           func(*world) *flotillav1.Request { return &flotillav1.Request{TimeoutMs: 1000} },
		"a learner's group":    func(*world) *flotillav1.Request { return readOf(learnerShard) },
		"another node's group": func(*world) *flotillav1.Request { return readOf(strangerShard) },
		"an unknown shard":     func(*world) *flotillav1.Request { return readOf(99) },
		"a stuck node":         func(w *world) *flotillav1.Request { w.id = 0; return readOf(voterShard) },
		"no map":               func(w *world) *flotillav1.Request { w.shardMap = nil; return readOf(voterShard) },
		"a lane with an order": func(w *world) *flotillav1.Request { w.lane.isSerial = false; return readOf(voterShard) },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(_ *testing.T, w *world) { w.submit(arrange(w)).takeAtRouter() })
		})
	}
}

func TestNoReadOvertakesAWriteThatMayStillTakeEffect(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.submit(frameOf(frame.Writes, voterShard)).takeAtRouter().done(nil, errors.New("refused"))
		w.submit(readOf(voterShard)).takeAtReplica()
		w.submit(frameOf(frame.Writes, voterShard)).takeAtRouter().done(nil, &client.UnknownOutcomeError{})
		w.submit(readOf(voterShard)).takeAtRouter()
	})
}

func TestAShardIsSettledByALaterFrameThatTheRouterHasRun(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		loseWrite := func() {
			w.submit(frameOf(frame.Writes, voterShard)).takeAtRouter().done(nil, &client.UnknownOutcomeError{})
		}
		loseWrite()
		earlier := w.submit(readOf(voterShard)).takeAtRouter()
		loseWrite()
		earlier.answer(flotillav1.Code_OK)
		w.submit(readOf(voterShard)).takeAtRouter().done(nil, errors.New("timed out"))
		w.submit(readOf(voterShard)).takeAtRouter().answer(flotillav1.Code_OK)
		w.submit(readOf(voterShard)).takeAtReplica()

		w.submit(readOf(voterShard, otherVoterShard)).takeAtRouter().answer(flotillav1.Code_OK)
		w.submit(readOf(otherVoterShard)).takeAtReplica()
		loseWrite()
		w.submit(readOf(voterShard)).takeAtRouter()
	})
}

func TestOnlyManyPipelinesAtOnceGoToTheRouter(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		// expect sends frames at the same time, and then answers them.
		expect := func(shard uint32, frames, commandsEach, wantAtReplica int) {
			t.Helper()
			for range frames {
				w.submit(readOf(slices.Repeat([]uint32{shard}, commandsEach)...))
			}
			if len(w.atReplica) != wantAtReplica || len(w.atRouter) != frames-wantAtReplica {
				t.Fatalf("the replica got %d frames and the router %d, want %d of %d at the replica", len(w.atReplica), len(w.atRouter), wantAtReplica, frames)
			}
			for _, p := range slices.Concat(w.atReplica, w.atRouter) {
				p.answer(flotillav1.Code_OK)
			}
			w.atReplica, w.atRouter = nil, nil
		}
		const few = localread.PipelinesMax
		expect(voterShard, 1000, 1, 1000)
		expect(voterShard, few, 100, few)
		expect(voterShard, 2*few, 4, few)
		expect(otherVoterShard, few, 4, few)
		// Frames at the router count too, so a steady load stays there.
		for range localread.MergedReads {
			expect(voterShard, few+1, 4, 0)
		}
		expect(voterShard, localread.MergedReads, 1, 1)
		expect(voterShard, few, 4, few)
	})
}

func TestARefusedFrameTakesTheUsualWayInTheRemainingTime(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		q := readOf(voterShard)
		q.TimeoutMs = 200
		read := w.submit(q).takeAtReplica()
		time.Sleep(90 * time.Millisecond)
		read.answer(flotillav1.Code_UNAVAILABLE)
		retry := w.takeAtRouter()
		if read.request.TimeoutMs != 100 || retry.request.TimeoutMs != 110 || retry.request.Nearby || len(w.delivered) != 0 {
			t.Errorf("the replica got %v, the router %v, and the caller %v; want 100 ms, 110 ms, and nothing", read.request, retry.request, w.delivered)
		}
		retry.answer(flotillav1.Code_OK)
		if len(w.delivered) != 1 {
			t.Errorf("the caller got %d responses, want 1", len(w.delivered))
		}
	})
}

func TestAReplicaThatHasFailedIsPaused(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		earlier := w.submit(readOf(voterShard)).takeAtReplica()
		w.submit(readOf(voterShard)).takeAtReplica().answer(flotillav1.Code_NOT_LEADER)
		w.takeAtRouter()
		// Neither an older success nor a new map ends the pause, and other groups have none.
		earlier.answer(flotillav1.Code_OK)
		w.shardMap = new(*w.shardMap)
		w.submit(readOf(otherVoterShard)).takeAtReplica()

		awaitProbe := func(pause time.Duration) pending {
			time.Sleep(pause - time.Nanosecond)
			w.submit(readOf(voterShard)).takeAtRouter()
			time.Sleep(time.Nanosecond)
			probe := w.submit(readOf(voterShard)).takeAtReplica()
			w.submit(readOf(voterShard)).takeAtRouter()
			return probe
		}
		awaitProbe(localread.PauseMin).answer(flotillav1.Code_NOT_LEADER)
		w.takeAtRouter()
		awaitProbe(2 * localread.PauseMin).answer(flotillav1.Code_OK)
		w.submit(readOf(voterShard)).takeAtReplica()
		w.submit(readOf(voterShard)).takeAtReplica()
	})
}

func TestAFrameThatNoFollowerCouldAnswerCausesNoPause(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.submit(readOf(voterShard)).takeAtReplica().done(&flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderOnly: true}, nil)
		w.takeAtRouter()
		for _, code := range []flotillav1.Code{flotillav1.Code_MOVED, flotillav1.Code_INVALID} {
			w.submit(readOf(voterShard)).takeAtReplica().answer(code)
			w.takeAtRouter()
		}
		w.submit(readOf(voterShard)).takeAtReplica()
	})
}
