package shardscan

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of a walk.
const (
	// CountMax caps Walk.Count.
	CountMax = 10 << 10
	// FinishKeysMin is the result of FinishKeys for the first loss. Scripts pass whole pages to Lua's unpack, which takes
	// 8,000 values.
	FinishKeysMin = 4 << 10
	// walkBytesMax is the size of the names after which a page ends.
	walkBytesMax = 32 << 20
	// nameOverheadBytes is the memory that a name takes besides its bytes.
	nameOverheadBytes = 32
	// walkRequestsMax is the number of requests after which a page ends, even if it is empty.
	walkRequestsMax = 1 << 10
	// walkRequestsAtOnce limits the requests in flight.
	walkRequestsAtOnce = 64
	// The first window has up to firstShardsMax shards, and fewer if they could return more than firstKeysMax keys.
	firstShardsMax = 16
	firstKeysMax   = 128
	// windowGrowth is how many times wider than its predecessor a window may be.
	windowGrowth = 16
	// A walk may exceed its count to return all keys of a prefix at once: up to one key for every shardsPerSurplusKey
	// shards. Going through the shards for so few keys would cost much more.
	shardsPerSurplusKey = 4
)

// Place is a point in the order of SCAN, which is by shard number and then by name. A key never changes its shard, so the
// order is the same at all nodes and at all times.
type Place struct {
	Shard int
	// Start is the next name, without its database prefix. It is nil at the beginning of the shard.
	Start []byte
	// PageShards estimates how many shards fill the next page, or is 0. It only saves requests.
	PageShards int
	// Losses counts how often a lost cursor has sent the scan back to the beginning of this shard.
	Losses int
}

// FinishKeys returns how many names of a shard the step after a lost cursor (one whose position the node has forgotten) may
// return. That grows eightfold with each loss, so a scan gets past a large shard even if all its cursors are lost.
func FinishKeys(losses int) int { return FinishKeysMin << (3 * max(losses-1, 0)) }

// Filter hides keys from a walk. Hidden keys do not count.
type Filter interface {
	// Shows reports whether a name is visible.
	Shows(name []byte) bool
	// Skip returns the first name at or after name that may be visible, or nil if there is none.
	Skip(name []byte) []byte
}

// Walk reads one page of SCAN. It does no I/O: the caller sends what Requests returns and passes the responses to Add,
// until there are no more requests. It may also stop after any call of Add, and gets a shorter page.
//
// Neighbouring shards usually belong to different groups. So a walk reads a window of shards with a few requests for each
// group, and then takes the results in order. It sizes each window by the keys that the previous one has had.
type Walk struct {
	// Place is where the page begins. It advances as names are found.
	Place
	// End is the shard before which the scan ends.
	End      int
	Database int
	Prefix   []byte
	// Count limits the names of the page. It must be positive.
	Count int
	// Surplus is how many names the page may have beyond Count, to keep whole shards that it has read anyway.
	Surplus int
	// FirstShardKeys lets the page have up to that many names of its first shard, whatever Count is.
	FirstShardKeys int
	// MayMerge makes the walk begin by asking each group for one merged page.
	MayMerge bool
	// Filter may be nil.
	Filter Filter

	// Names is the page, without database prefixes.
	Names [][]byte
	// Bytes estimates the memory of Names.
	Bytes int

	window shardWindow
	// width is the number of shards in the next window, or 0 if nothing is known about their keys.
	width        int
	requestCount int
	// origin is the place at which the page has begun.
	origin Place
	isFull bool
}

// shardWindow is a range of shards that begins at the walk's place.
type shardWindow struct {
	// pages has an element for each shard, which is nil until the shard is scanned.
	pages []*flotillav1.Result
	// unsent and sent are the runs without a request, and those whose responses are due.
	unsent, sent [][]uint32
	// keyCount and bytes measure the pages.
	keyCount, bytes int
	// merges is true if the window asks for merged pages. It then covers the rest of the scan.
	merges   bool
	sharding shardmap.Sharding
}

// IsAtEnd reports whether the scan has passed its last shard.
func (w *Walk) IsAtEnd() bool { return w.Shard >= w.End }

// Requests returns the next requests, which may be sent concurrently. It returns none if the page is complete.
func (w *Walk) Requests(m *shardmap.Map) []*flotillav1.Request {
	if w.isFull || w.IsAtEnd() || w.requestCount >= walkRequestsMax {
		return nil
	}
	if w.requestCount == 0 {
		w.origin = w.Place
		w.width = w.PageShards
	}
	win := &w.window
	if win.pages == nil {
		w.openWindow(m)
	}
	n := min(len(win.unsent), walkRequestsAtOnce)
	if win.merges && w.requestCount == 0 {
		n = 1 // If one group has too many keys to merge, the others are likely to have too.
	}
	win.sent, win.unsent = win.unsent[:n], win.unsent[n:]
	w.requestCount += n
	requests := make([]*flotillav1.Request, n)
	for i, run := range win.sent {
		requests[i] = w.request(run)
	}
	return requests
}

// keysMax returns the number of names that the page may have.
func (w *Walk) keysMax() int { return max(w.Count, w.FirstShardKeys) }

func (w *Walk) room() int { return w.keysMax() - len(w.Names) }

func (w *Walk) openWindow(m *shardmap.Map) {
	width := w.width
	switch {
	case w.Start != nil || w.FirstShardKeys > 0:
		width = 1
	case w.MayMerge && w.requestCount == 0 && w.openMergedWindow(m):
		return
	case width == 0:
		width = min(max(firstKeysMax/w.room(), 1), firstShardsMax)
	}
	width = min(width, w.End-w.Shard)
	w.window = shardWindow{pages: make([]*flotillav1.Result, width), unsent: inWalkOrder(Runs(m, SortByGroup(m, w.Shard, w.Shard+width)))}
}

// openMergedWindow returns false if no group has enough shards for a merged page.
func (w *Walk) openMergedWindow(m *shardmap.Map) bool {
	merged, others := SplitByGroup(m, SortByGroup(m, w.Shard, w.End))
	if len(merged) == 0 {
		return false
	}
	runs := merged
	for len(others) > 0 {
		var run []uint32
		run, others, _ = CutGroup(m, others)
		runs = append(runs, run)
	}
	w.window = shardWindow{pages: make([]*flotillav1.Result, w.End-w.Shard), unsent: inWalkOrder(runs), merges: true, sharding: m.Sharding()}
	return true
}

// inWalkOrder sorts runs by their first shard. The first request of a window then reads its first shard, so that each
// window makes progress.
func inWalkOrder(runs [][]uint32) [][]uint32 {
	slices.SortFunc(runs, func(a, b []uint32) int { return int(a[0]) - int(b[0]) })
	return runs
}

func (w *Walk) asksToMerge(run []uint32) bool { return w.window.merges && len(run) >= mergedShardsMin }

func (w *Walk) request(run []uint32) *flotillav1.Request {
	// A page over small shards sends a request to each group, so its parts are allocated together.
	q := new(struct {
		request flotillav1.Request
		ops     [1]*flotillav1.Op
		op      flotillav1.Op
		choice  flotillav1.Op_Scan
		scan    flotillav1.Scan
	})
	q.scan = flotillav1.Scan{Prefix: keyname.InDatabase(w.Database, w.Prefix), Limit: uint32(w.room()), KeysOnly: true}
	if w.Start != nil {
		q.scan.Start = keyname.InDatabase(w.Database, w.Start)
	}
	q.choice.Scan = &q.scan
	q.op.Op = &q.choice
	q.ops[0] = &q.op
	q.request.Ops = q.ops[:]
	if w.asksToMerge(run) {
		return AddMergedRun(&q.request, run, flotillav1.FurtherShards_MERGE_IF_ALL_FIT, max(w.room(), len(run)/shardsPerSurplusKey))
	}
	return AddRun(&q.request, run, w.room())
}

// Add takes the responses to the last requests, in the same order.
func (w *Walk) Add(responses []*flotillav1.Response) error {
	win := &w.window
	isDeclined := false
	for i, r := range responses {
		if err := win.add(w.Shard, win.sent[i], r); err != nil {
			return err
		}
		isDeclined = isDeclined || (w.asksToMerge(win.sent[i]) && !r.FurtherMerged)
	}
	keysMax := w.keysMax()
	surplusMax := max(keysMax, w.Count+w.Surplus)
	if win.merges {
		surplusMax = max(surplusMax, len(win.pages)/shardsPerSurplusKey)
	}
	fits := len(w.Names)+win.keyCount <= surplusMax && w.Bytes+win.bytes < walkBytesMax
	if fits && !isDeclined && len(win.unsent) > 0 && w.requestCount < walkRequestsMax {
		return nil
	}
	if fits && win.isComplete() {
		keysMax = surplusMax
	}
	w.closeWindow(keysMax)
	return nil
}

// add files the pages of a response. firstShard is the shard of pages[0].
func (win *shardWindow) add(firstShard int, run []uint32, r *flotillav1.Response) error {
	pages, scannedShards, err := SplitResponse(run, r)
	if err != nil {
		return err
	}
	empty := new(flotillav1.Result)
	for _, shard := range run[:scannedShards] {
		win.pages[int(shard)-firstShard] = empty
	}
	for _, page := range pages {
		win.keyCount += len(page.GetPairs())
		win.bytes += page.SizeVT()
		if !r.FurtherMerged {
			win.pages[int(run[page.Index])-firstShard] = page.Result
			continue
		}
		if !win.merges || len(page.GetNext()) > 0 {
			return errMismatch
		}
		for _, pair := range page.GetPairs() {
			shard := uint32(win.sharding.Shard(pair.GetKey()))
			if _, isScanned := slices.BinarySearch(run[:scannedShards], shard); !isScanned {
				return errMismatch
			}
			i := int(shard) - firstShard
			win.pages[i] = &flotillav1.Result{Pairs: append(win.pages[i].Pairs, pair)}
		}
	}
	return nil
}

func (win *shardWindow) isComplete() bool {
	return !slices.ContainsFunc(win.pages, func(page *flotillav1.Result) bool { return page == nil || len(page.Next) > 0 })
}

// closeWindow takes the pages of the window in order, up to the first shard that is incomplete. It drops the rest.
func (w *Walk) closeWindow(keysMax int) {
	pages, keyCount := w.window.pages, w.window.keyCount
	w.window = shardWindow{}
	before := w.Place
	namesBefore := len(w.Names)
	w.Names = slices.Grow(w.Names, min(keyCount, w.room()))
	for _, page := range pages {
		if page == nil || !w.take(page, keysMax) || w.Bytes >= walkBytesMax {
			break
		}
	}
	shardsDone := w.Shard - before.Shard
	if shardsDone > 0 {
		w.FirstShardKeys, w.Losses = 0, 0
	}
	w.PageShards = 0
	if w.origin.Start == nil {
		w.PageShards = min((w.Shard-w.origin.Shard)*w.Count/max(len(w.Names), 1), w.End)
	}
	// Another window would read keys that do not fit. But the first page has all keys if they do fit, because some programs
	// read only that one.
	isFirstPage := w.origin.Shard == 0 && w.origin.Start == nil
	isFullEnough := !isFirstPage && w.Start == nil && 2*len(w.Names) >= w.Count
	w.isFull = w.isFull || w.room() <= 0 || isFullEnough || w.Bytes >= walkBytesMax
	switch found := len(w.Names) - namesBefore; {
	case before.Start != nil: // The end of a shard says nothing about the size of others.
	case shardsDone < len(pages):
		w.width = shardsDone + 1
	case found == 0:
		w.width = windowGrowth * shardsDone
	default:
		w.width = min(windowGrowth*shardsDone, max(w.room()*shardsDone/found, 1))
	}
}

// take adds a page of the current shard, and reports whether that shard is finished.
func (w *Walk) take(page *flotillav1.Result, keysMax int) (isFinished bool) {
	before := len(w.Names)
	names, next := w.appendVisible(w.Names, page)
	if len(names) > keysMax {
		names, next = names[:keysMax], names[keysMax]
	}
	if overflows := next != nil && len(names) == keysMax; overflows && w.Start == nil && 2*before >= keysMax {
		// A page that is half full rather ends between two shards, where its cursor is small and needs no memory.
		w.isFull = true
		return false
	}
	for _, name := range names[before:] {
		w.Bytes += len(name) + nameOverheadBytes
	}
	w.Names = names
	w.Start = next
	if next == nil {
		w.Shard++
	}
	return next == nil
}

// appendVisible appends the names of a page that the filter shows. next is the name at which the shard continues, or nil.
func (w *Walk) appendVisible(names [][]byte, page *flotillav1.Result) (_ [][]byte, next []byte) {
	for _, pair := range page.Pairs {
		if _, name := keyname.Split(pair.GetKey()); w.Filter == nil || w.Filter.Shows(name) {
			names = append(names, name)
		}
	}
	if len(page.Next) == 0 {
		return names, nil
	}
	if _, next = keyname.Split(page.Next); w.Filter != nil {
		next = w.Filter.Skip(next)
	}
	return names, next
}
