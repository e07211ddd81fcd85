package shardkv

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

const (
	// fillTimeMax limits how long a filtered scan tries to fill its page after the first step.
	fillTimeMax = 100 * time.Millisecond
	// stepKeysMax is the size up to which the steps of a filtered scan grow.
	stepKeysMax = 1000
)

// filteredScan reads a page of the keys that a user may read, in steps that are unfiltered scans.
//
// The response must not depend on the other keys. A page that is short because of one would let the user find its name,
// by trying different ranges. So the scan continues until the page is full, and until it has found the readable key at
// which the next page begins. Only the clock makes it give up earlier, which tells no more than the time of the response.
type filteredScan struct {
	call *call
	user *access.User
	// request is what the caller has sent, and nextStep the request for the next step.
	request, nextStep *flotillav1.Request
	deadline          time.Time
	// fillUntil is zero until the first step is answered.
	fillUntil time.Time
	// merge is MERGE_NEVER if only the request's own shard is scanned.
	merge flotillav1.FurtherShards_Merge
	page  filteredPage
}

// filteredPage collects the readable keys.
type filteredPage struct {
	pairs   []*flotillav1.KeyValue
	bytes   int
	keysMax int
	// bytesMax limits the keys and values. The first pair may exceed it.
	bytesMax int
	// countsAll is true if the page keeps no pairs, and is never full. It then only counts them, in counted.
	countsAll bool
	counted   int
}

func (p *filteredPage) isFull() bool { return len(p.pairs) >= p.keysMax || p.bytes >= p.bytesMax }

// add returns false if the pair does not fit.
func (p *filteredPage) add(pair *flotillav1.KeyValue) bool {
	if p.countsAll {
		p.counted++
		return true
	}
	size := len(pair.Key) + len(pair.Value)
	if p.isFull() || (len(p.pairs) > 0 && p.bytes+size > p.bytesMax) {
		return false
	}
	p.pairs = append(p.pairs, pair)
	p.bytes += size
	return true
}

// startFilteredScan takes over a call whose request is a single scan.
func startFilteredScan(c *call, u *access.User, q *flotillav1.Request) {
	f := &filteredScan{call: c, user: u, request: proto.CloneOf(q), deadline: c.server.now().Add(serverTimeout(q.TimeoutMs))}
	c.releaseMessage() // A step may wait for memory.
	f.begin(requests.MergeOf(f.request))
}

// begin starts at the beginning of the range, with an empty page.
func (f *filteredScan) begin(merge flotillav1.FurtherShards_Merge) {
	f.merge = merge
	f.fillUntil = time.Time{}
	f.nextStep = proto.CloneOf(f.request)
	// A refusal would name the size of the unfiltered page, so finish checks this limit.
	f.nextStep.ReplyBytes = 0
	scan := f.nextStep.Ops[0].GetScan()
	// PlaceBefore asks for the previous key in the queue of a named lock. Keys that the user may not read must not
	// affect that result, so finish computes it from the filtered page.
	scan.PlaceBefore = 0
	scan.KeysOnly = scan.KeysOnly || scan.CountOnly
	// A count without a group covers the whole range, as it does for a user without restrictions.
	f.page = filteredPage{countsAll: scan.CountOnly && f.request.Group == 0}
	scan.CountOnly = false
	if !f.merges() {
		// The shard before which a scan of further shards stops would depend on unreadable keys.
		f.nextStep.Further = nil
		f.page.keysMax, f.page.bytesMax = machine.PageLimits(scan.Limit)
		f.step(f.page.keysMax)
		return
	}
	f.nextStep.Further.Merge = flotillav1.FurtherShards_MERGE_FIRST_KEYS
	f.page.keysMax, f.page.bytesMax = machine.PageLimits(f.request.Further.Keys)
	f.step(min(f.page.keysMax+1, reads.ShortScanKeys))
}

func (f *filteredScan) merges() bool { return f.merge != flotillav1.FurtherShards_MERGE_NEVER }

func (f *filteredScan) step(keys int) {
	f.nextStep.Ops[0].GetScan().Limit = uint32(keys)
	if f.merges() {
		f.nextStep.Further.Keys = uint32(keys)
	}
	s := f.call.server
	c := &call{server: s, arrivedAt: s.now(), origin: f.call.origin, owner: f.call.owner, filter: f, done: f.onResponse}
	q := f.nextStep
	if q.Group == 0 {
		// A connection may still hold an earlier attempt of a forwarded step when the next step changes the scan.
		q = proto.CloneOf(q)
	}
	c.submit(q)
}

func (f *filteredScan) mayRead(key []byte) bool { return f.user.MayStored(catalog.Read, key) }

func (f *filteredScan) onResponse(r *flotillav1.Response) {
	if r.Code != flotillav1.Code_OK {
		f.call.answer(r)
		return
	}
	if s := f.nextStep.Snapshot; s != nil && s.Since == 0 {
		// The further steps must see what the first has seen.
		s.Group, s.Since = f.nextStep.Group, r.Position
	}
	if f.merges() && !f.keepScannedShards(r) {
		f.begin(flotillav1.FurtherShards_MERGE_NEVER)
		return
	}
	if f.fillUntil.IsZero() {
		f.fillUntil = f.call.server.now().Add(fillTimeMax)
	}
	result := r.Results[0]
	for _, pair := range result.Pairs {
		if f.mayRead(pair.Key) && !f.page.add(pair) {
			f.finish(r, pair.Key)
			return
		}
	}
	switch {
	case len(result.Next) == 0:
		f.finish(r, nil)
	case !f.merges() && f.mayRead(result.Next) && f.page.isFull():
		// This is not safe for a merged page, whose next key may have been deleted.
		f.finish(r, result.Next)
	case !f.skipTo(result.Next):
		f.finish(r, nil)
	default:
		f.readOn()
	}
}

// keepScannedShards narrows a merged scan to the shards that a step has covered. It returns false if the step was not
// merged.
func (f *filteredScan) keepScannedShards(r *flotillav1.Response) (isMerged bool) {
	further := f.nextStep.Further
	if !r.FurtherMerged && len(further.Shards) > 0 {
		return false
	}
	if int(r.FurtherDone) < len(further.Shards) {
		firstLost := further.Shards[r.FurtherDone]
		further.Shards = further.Shards[:r.FurtherDone]
		pairs := slices.DeleteFunc(f.page.pairs, func(p *flotillav1.KeyValue) bool { return uint32(f.call.server.shardOf(p.Key)) >= firstLost })
		// The page's limits stay used up, because a step may already have left out values for that reason.
		f.page.keysMax -= len(f.page.pairs) - len(pairs)
		f.page.pairs = pairs
	}
	return true
}

// skipTo makes the next step begin at a key, or at the next name that the user may read. It returns false if there is
// none.
func (f *filteredScan) skipTo(key []byte) (ok bool) {
	scan := f.nextStep.Ops[0].GetScan()
	db, name := keyname.Split(key)
	if scan.Reverse {
		name, ok = f.user.ReadableEnd(db, slices.Concat(name, []byte{0}))
		scan.End = keyname.InDatabase(db, name)
		return ok
	}
	name, ok = f.user.NextReadable(db, name)
	scan.Start = keyname.InDatabase(db, name)
	return ok
}

// readOn takes a further step, which is larger than the last one.
func (f *filteredScan) readOn() {
	now := f.call.server.now()
	if now.After(f.deadline) {
		f.call.answer(busy("the range has too many keys that the user may not read: give a longer prefix"))
		return
	}
	if now.After(f.fillUntil) {
		if f.merges() {
			// Reading a shard in sequence passes unreadable keys much faster.
			f.begin(flotillav1.FurtherShards_MERGE_NEVER)
			return
		}
		f.page.keysMax = max(len(f.page.pairs), 1)
	}
	scan := f.nextStep.Ops[0].GetScan()
	scan.KeysOnly = scan.KeysOnly || f.page.isFull()
	f.step(min(4*int(scan.Limit), stepKeysMax))
}

// finish puts the page into the response to the last step, and answers with that.
func (f *filteredScan) finish(r *flotillav1.Response, next []byte) {
	if f.merge == flotillav1.FurtherShards_MERGE_IF_ALL_FIT && next != nil {
		f.begin(flotillav1.FurtherShards_MERGE_NEVER)
		return
	}
	result := r.Results[0]
	result.Pairs = f.page.pairs
	result.Count = uint64(len(f.page.pairs) + f.page.counted)
	result.Next = next
	if f.request.Ops[0].GetScan().CountOnly {
		result.Pairs = nil
	}
	r.FurtherMerged = f.merges()
	requests.PredecessorFilterOf(f.request).Apply(r)
	if limit, length := f.request.ReplyBytes, requests.ResponseBytes(r); limit > 0 && uint64(length) > limit {
		r = refuseOversizedReply(length)
	}
	f.call.answer(r)
}
