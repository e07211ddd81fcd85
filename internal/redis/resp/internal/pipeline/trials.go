package pipeline

import (
	"slices"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A trial is a script that may write, and is first sent as a read. It has the position of a write, and waits for what a
// write would wait for. If it replies reply.TrialEnd, it is sent again as a write in the same position. The later commands
// of its request have then run too early. They were reads, so their results are dropped, and they are sent again too.
//
// In a combined request that writes, the leader runs a trial as a write.

// MayWrite reports whether the request is a write or has trials. The caller must not give up such a request more readily
// than a write.
func (r *Request) MayWrite() bool { return r.IsWrite || r.hasTrials }

// travelsAsWrite reports whether the part needs a request that writes.
func (p *Part) travelsAsWrite() bool { return p.IsWrite && !p.IsTrial }

// isTrial reports whether an item of r runs as a trial.
func (r *Request) isTrial(it *item) bool { return it.isTrial && !r.IsWrite }

// endedTrials lists the shards on which a trial of one request has ended early.
type endedTrials []shardmap.ShardID

// voids reports whether the results of an item are void, because it or an earlier item on its shards has to run as a write.
// It must be called for all items of r, in order. The argument results is nil if the item has not run.
func (e *endedTrials) voids(r *Request, it *item, results []*flotillav1.Result, out *Output) bool {
	shard := r.queueOf(it)
	if slices.Contains(*e, shard) {
		return true
	}
	if len(results) == 0 || !r.isTrial(it) || !reply.IsTrialEnd(results[0].GetValue()) {
		return false
	}
	*e = append(*e, shard)
	it.endTrial(out)
	return true
}

// endTrial marks an item for being sent again as a write, together with the trials behind it.
func (it *item) endTrial(out *Output) {
	it.mustWrite = true
	out.EndedTrials = append(out.EndedTrials, it.target)
}

// makeWrite turns a trial into a write. It copies the operation, to which the lane may still refer.
func (p *Part) makeWrite() {
	p.IsTrial = false
	p.Op = proto.CloneOf(p.Op)
	p.Op.GetRun().Reads = false
	p.Op.GetRun().IsTrial = false
}
