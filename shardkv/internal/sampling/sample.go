package sampling

import (
	"context"
	"errors"
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	// CostDefault is the usual Options.Cost.
	CostDefault = 256 << 10
	// groupCostMin is what a group may read in order, however many groups share the budget.
	groupCostMin = 2 * smallClassCost
	// readTime is how long a request may read, if the caller waits at least twice as long.
	readTime = 3 * time.Second
	// A shard's own estimate is used if it rests on ownEstimateDraws draws, and is more than twice the average.
	ownEstimateDraws = 8
)

// Options says how a node samples. All fields except Pacer are required.
type Options struct {
	// Open returns a view of the node's replica of a group. Its error is shown to the user.
	Open  func(raft.GroupID) (*statestore.View, error)
	Pacer *pace.Pacer
	// Cost is how many small keys each pass reads in order, in all groups together.
	Cost   int
	Random *rand.Rand
}

// Sample estimates which key prefixes, keys and shards take the space in the requested groups. It counts exactly within a
// budget of reads and time, and extrapolates the rest from random reads (draws). If ctx ends, it returns the groups that it
// has finished, and a problem for each of the others.
func Sample(ctx context.Context, o Options, r *flotillav1.SampleUsageRequest) *flotillav1.UsageSample {
	q := r.GetQuery()
	if q == nil {
		q = new(flotillav1.GetUsageRequest)
	}
	shared := group{meter: &meter{ctx: ctx}, random: o.Random, seed: maphash.MakeSeed(), prefixBytes: len(q.Prefix)}
	if r.KeyRules != nil {
		shared.user = access.Parse("", string(r.KeyRules))
	}
	ranges := nameRanges(q, shared.user)
	total := tally.New(q.Limit)
	var answers []*flotillav1.UsageShards
	for i, asked := range r.Groups {
		g := shared
		g.tally, g.found = tally.New(q.Limit), make(map[uint64]bool)
		duration := readTime / time.Duration(len(r.Groups))
		if deadline, ok := ctx.Deadline(); ok {
			duration = min(duration, time.Until(deadline)/time.Duration(2*(len(r.Groups)-i)))
		}
		answer, err := g.sample(o, asked, ranges, max(o.Cost/len(r.Groups), groupCostMin), duration)
		switch {
		case err == nil:
			total.Merge(g.tally)
		case ctx.Err() != nil:
			answer = &flotillav1.UsageShards{Problem: "the node had too little time"}
		default:
			answer = &flotillav1.UsageShards{Problem: err.Error()}
		}
		answer.Group = asked.Group
		answers = append(answers, answer)
	}
	total.Tree.Trim(int(r.PrefixesMax))
	sample := total.Encode()
	sample.Groups = answers
	return sample
}

// group is the sample of one group.
type group struct {
	view   *statestore.View
	meter  *meter
	random *rand.Rand
	// user is nil if all keys count.
	user *access.User
	// prefixBytes is the length of the prefix of the query.
	prefixBytes int

	tally *tally.Tally
	// found has the hashes of the keys that findLargeKeys has counted.
	found map[uint64]bool
	seed  maphash.Seed
}

// sample counts those of the shards that the group serves, and returns them.
func (g *group) sample(o Options, asked *flotillav1.UsageShards, ranges []nameRange, cost int, duration time.Duration) (_ *flotillav1.UsageShards, err error) {
	if err := g.meter.ctx.Err(); err != nil {
		return nil, err
	}
	if g.view, err = o.Open(raft.GroupID(asked.Group)); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, g.view.Close()) }()
	copies, err := servedCopies(g.view, asked.Shards)
	if err != nil {
		return nil, err
	}
	// One pause may be longer than the group's time. The reads that are left after that time do not wait.
	end := time.Now().Add(duration)
	pauses, cancel := context.WithDeadline(g.meter.ctx, end)
	defer cancel()
	g.meter.scan = o.Pacer.NewScan(pauses, pace.NotACopy)
	withPages := slices.DeleteFunc(slices.Clone(copies), func(c *shardCopy) bool { return !c.hasHadPages })
	pages := pass{group: g, selection: selection{withPages, pageRanges(ranges)}, byPages: true}
	if err := pages.run(cost, duration/2); err != nil {
		return nil, err
	}
	keys := pass{group: g, selection: selection{copies, ranges}}
	if err := keys.run(cost, max(time.Until(end), duration/2)); err != nil {
		return nil, err
	}
	return shardSizes(copies), g.describeLargest(copies)
}

// servedCopies returns the copies of those of the shards that a group serves, in order.
func servedCopies(view *statestore.View, shards []uint32) (copies []*shardCopy, err error) {
	shards = slices.Sorted(slices.Values(shards))
	err = machine.EachShard(view, func(shard shardmap.ShardID, record machine.ShardRecord) {
		if _, isAsked := slices.BinarySearch(shards, uint32(shard)); isAsked && record.State.Serves() {
			space := machine.AppendValueKey(nil, shard, record.Incarnation, nil)
			copies = append(copies, &shardCopy{shard: shard, space: space, end: successor(space), hasHadPages: record.HasHadPages})
		}
	})
	return copies, err
}

// shardSizes returns the shards with their rough sizes. One shard gets too few draws for an estimate of its own, unless
// it is unusually large. So the others share their estimates: they fill up the smallest shards to one level.
func shardSizes(copies []*shardCopy) *flotillav1.UsageShards {
	var drawnBytes float64
	for _, c := range copies {
		drawnBytes += c.drawnBytes
	}
	sizes := make([]float64, len(copies))
	var sharedBytes float64
	for i, c := range copies {
		sizes[i] = c.exactBytes
		if c.draws >= ownEstimateDraws && c.drawnBytes > 2*drawnBytes/float64(len(copies)) {
			sizes[i] += c.drawnBytes
		} else {
			sharedBytes += c.drawnBytes
		}
	}
	var level float64
	for i, size := range slices.Sorted(slices.Values(sizes)) {
		if i > 0 && size >= level {
			break
		}
		sharedBytes += size
		level = sharedBytes / float64(i+1)
	}
	answer := new(flotillav1.UsageShards)
	for i, c := range copies {
		answer.Shards = append(answer.Shards, uint32(c.shard))
		answer.Bytes = append(answer.Bytes, uint64(max(sizes[i], level)))
	}
	return answer
}
