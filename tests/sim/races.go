package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A leader runs a program (Redis commands that run together, here a script) on the current values of its keys, and
// proposes the effects. Before that entry is applied, the keys can be written, deleted, cleared, expired or moved, and
// a replica can be restored. Options.Races makes all of this happen often, on the keys x0, x1 and so on. Each key holds
// a list of tokens, or a string with one token.

// raceKind is what a racer does to its key.
type raceKind uint8

const (
	// racePush runs a program that appends a token and returns the list.
	racePush raceKind = iota
	racePut
	racePutTTL
	raceExpire
	raceDelete
	raceClear
	raceKinds
)

// pushAndRead is the program of racePush. It first turns a string into a list.
const pushAndRead = `if redis.call('type', KEYS[1]).ok == 'string' then
	redis.call('rpush', KEYS[1], redis.call('getdel', KEYS[1]))
end
redis.call('rpush', KEYS[1], ARGV[1])
return table.concat(redis.call('lrange', KEYS[1], 0, -1), ' ')`

const (
	// raceWindow limits the calls that a racing client has in progress.
	raceWindow = 4
	// raceTTL is the longest time to live.
	raceTTL = 30 * time.Millisecond
	// maxStall is the longest delay between a proposal and its time stamp.
	maxStall = 30 * time.Millisecond
	// maxMinorSkew is how far a clock may be set ahead during a stall.
	maxMinorSkew = 100 * time.Millisecond
	// maxLag is the longest time that a follower is cut off. It is too short to start an election.
	maxLag = 300 * time.Millisecond
)

// raceProfile describes the mix of racers in a run.
type raceProfile struct {
	keys    int
	weights [raceKinds]int
	// stallPercent is the percentage of proposals after which a node stalls.
	stallPercent int
}

// racer is an operation on a key that other clients use concurrently.
type racer struct {
	kind       raceKind
	key, token string
	// end equals never if no response arrived.
	begin, end time.Duration
	// failed is true if the operation definitely had no effect.
	failed bool
	// list is the result of a push.
	list []string
}

// String describes the racer and its result.
func (r *racer) String() string {
	kind := [...]string{"push", "put", "put ttl", "expire", "delete", "clear"}[r.kind]
	return fmt.Sprintf("%s %s %s %v", r.key, kind, r.token, r.list)
}

// onlyRaces adjusts the profile for Options.Races.
func (w *world) onlyRaces() {
	pick := func(list ...int) int { return list[w.rng.IntN(len(list))] }
	ms := func(list ...int) time.Duration { return time.Duration(pick(list...)) * time.Millisecond }
	p := &w.profile
	p.beQuiet()
	p.nodes = 3
	p.replicas = 3
	p.groups = pick(1, 1, 2)
	p.shards = 4
	p.clients = 3
	p.keys = 1
	p.quiet = false
	p.smallLogs = true
	p.eagerTrims = true
	p.flushTimeMax = 5 * time.Millisecond
	p.delay = ms(1, 3)
	p.syncTimeMax = ms(3, 8)
	p.opEvery = 200 * time.Millisecond
	p.faultEvery = ms(600, 3000)
	p.moveEvery = ms(0, 400)
	p.duration = 1500 * time.Millisecond
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.txns = txnProfile{accounts: 2}
	w.races = raceProfile{keys: pick(1, 1, 2), stallPercent: pick(0, 10, 30)}
	// The weights are in the order of raceKind, so pushes are the most frequent.
	w.races.weights = [raceKinds]int{6, pick(0, 2), pick(0, 2), pick(0, 2), pick(0, 2), pick(0, 1)}
}

func (w *world) beginRaces() {
	for _, c := range w.clients {
		w.every(func() time.Duration { return w.between(time.Millisecond, 10*time.Millisecond) }, c.race)
	}
	w.every(func() time.Duration { return w.between(maxLag, maxLag*3/2) }, w.lagTurn)
}

// race starts a random racer.
func (c *client) race() {
	w := c.w
	if w.phase != phaseFaulty || c.pausedUntil > w.now || c.openCalls >= raceWindow {
		return
	}
	r := &racer{kind: raceKind(drawIndex(w.rng, w.races.weights[:])), begin: w.now, end: never}
	r.key = fmt.Sprint("x", w.rng.IntN(w.races.keys))
	r.token = fmt.Sprint(len(w.racers))
	w.racers = append(w.racers, r)
	w.note("race", c.num, uint64(len(w.racers)), uint64(r.kind), r.String)
	q := &flotillav1.Request{Ops: []*flotillav1.Op{r.toProto(1 + w.upTo(raceTTL).Milliseconds())}}
	if r.kind == raceClear {
		q.Shard = uint64(shardmap.Shard([]byte(r.key), w.profile.shards))
	}
	c.openCalls++
	c.router.Submit(c.now(), &routing.Call{Request: q, Deadline: c.now().Add(2 * time.Second), Owner: r})
	c.handleRouterOutput()
}

// toProto converts the racer to its protobuf form.
func (r *racer) toProto(ttlMS int64) *flotillav1.Op {
	key, token := []byte(r.key), []byte(r.token)
	switch r.kind {
	case racePut:
		return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, Value: token}}}
	case racePutTTL:
		return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, Value: token, TtlMs: ttlMS}}}
	case raceExpire:
		return &flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: key, TtlMs: ttlMS}}}
	case raceDelete:
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key}}}
	case raceClear:
		return &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Prefix: key}}}
	}
	args := [][]byte{[]byte("eval"), []byte(pushAndRead), []byte("1"), key, token}
	return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: args, Keys: []uint32{3}, Quick: true}}}
}

// onRaceDelivery records the result of a racer.
func (c *client) onRaceDelivery(r *racer, d routing.Delivery) {
	w := c.w
	if f := d.Failure; f != nil {
		assert.That(f.Reason != routing.ReasonInvalid, "%s is refused: %+v", r, f)
		assert.That(f.Last != routing.Cause(flotillav1.Code_INTERNAL), "%s has failed: %s", r, f.Message)
		r.failed = !f.Possible
		return
	}
	r.end = w.now
	if r.kind == racePush {
		got, err := reply.Decode(d.Response.GetResults()[0].GetValue())
		assert.That(err == nil && !got.IsError(), "the reply to %s is %q: %v", r, got.Text, err)
		r.list = strings.Fields(got.Text)
		if len(r.list) == 0 || r.list[len(r.list)-1] != r.token {
			w.fail("Lost Updates", "%s: the list does not end with the token", r)
		}
	}
	w.counts.Raced++
	w.note("raced", c.num, uint64(len(r.list)), uint64(r.kind), r.String)
}

// maybeStall is called after a node has proposed a command. It may stall the node before the entry gets its time stamp,
// and change the node's clock. The entry's time can then be later or earlier than the time at which the program ran.
func (n *node) maybeStall() {
	if w := n.w; n.up() && w.phase == phaseFaulty && w.races.stallPercent > 0 && w.chance(w.races.stallPercent) {
		w.note("stall", n.num, 0, 0, nil)
		n.pause(w.between(time.Millisecond, maxStall))
		n.minorSkew = w.upTo(maxMinorSkew)
	}
}

// lagTurn isolates a follower just long enough that it needs a snapshot. The follower then receives it without a
// restart or an election.
func (w *world) lagTurn() {
	n := w.anyUp()
	if w.phase != phaseFaulty || n == nil || n.control.shardMap == nil {
		return
	}
	group := n.control.ownerOf(shardmap.Shard([]byte("x0"), w.profile.shards))
	if w.leader(group) != n {
		w.note("lag", n.num, uint64(group), 0, nil)
		w.isolate(n, w.between(maxLag/2, maxLag))
	}
}

// checkRaces checks the property Lost Updates.
func (w *world) checkRaces() {
	// writers maps each token to the racer that wrote it.
	writers := make(map[string]*racer)
	for _, r := range w.racers {
		writers[r.token] = r
	}
	// successors maps each token to its successor in the list.
	successors := make(map[string]string)
	for _, push := range w.racers {
		for i, token := range push.list {
			if writers[token].failed || slices.Contains(push.list[:i], token) {
				w.fail("Exactly Once", "%s: the write of %s has failed, or has taken effect twice", push, token)
			}
			if i == 0 {
				w.checkReplaced(push, writers[token])
				continue
			}
			predecessor := push.list[i-1]
			if other, known := successors[predecessor]; known && other != token {
				w.fail("Lost Updates", "%s: both %s and %s were appended to %s", push, token, other, predecessor)
			}
			successors[predecessor] = token
		}
	}
}

// checkReplaced checks that no write replaced the key between two racers: creator, which created the list, and push,
// which found it.
func (w *world) checkReplaced(push, creator *racer) {
	for _, r := range w.racers {
		replaces := r.key == push.key && r.kind != racePush && r.kind != raceExpire
		if replaces && creator.end < r.begin && r.end < push.begin {
			w.fail("Lost Updates", "%s finds the token %s, although %s came between them", push, creator.token, r)
		}
	}
}
