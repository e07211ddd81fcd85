package resp

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

const (
	scanCountDefault = 10
	// randomKeyCandidates limits the keys among which RANDOMKEY chooses.
	randomKeyCandidates = 100
)

// scanOptions are the options of SCAN.
type scanOptions struct {
	count   int
	pattern []byte
	// kind is the TYPE option. If it is empty, all types match.
	kind string
}

func (o *scanOptions) parse(j *job, args [][]byte) bool {
	o.count = scanCountDefault
	for i := 0; i < len(args); i += 2 {
		if i+1 == len(args) {
			return j.failed(errSyntax)
		}
		value := args[i+1]
		switch {
		case syntax.IsWord(args[i], "count"):
			n, ok := j.integer(value)
			if !ok {
				return false
			}
			if n < 1 {
				return j.failed(errSyntax)
			}
			o.count = int(min(n, shardscan.CountMax))
		case syntax.IsWord(args[i], "match"):
			o.pattern = value
		case syntax.IsWord(args[i], "type"):
			o.kind = strings.ToLower(string(value))
		default:
			return j.failed(errSyntax)
		}
	}
	return true
}

func (o *scanOptions) matches(key []byte) bool {
	return o.pattern == nil || glob.Match(o.pattern, key)
}

// runScan returns one page.
func runScan(j *job) {
	cursor, ok := commands.ParseCursor(j.arg(1))
	if !ok {
		j.fail("ERR invalid cursor")
		return
	}
	var o scanOptions
	if !o.parse(j, j.args[2:]) {
		return
	}
	all, ok := j.shareOf(allKeys)
	if !ok {
		return
	}
	table := j.c.server.cursors
	scan := cursors.Scan{
		Shards: all.end, Database: j.c.session.database, Prefix: glob.Prefix(o.pattern),
		IsAtFinderPort: j.c.finder != nil,
	}
	from, isLost := table.Find(scan, cursor)
	covered, hasShare := from.Share.(share)
	switch {
	case cursor == 0:
		if covered, ok = j.shareOf(j.coverage()); !ok {
			return
		}
		from.Shard = covered.first
	case !hasShare:
		covered = all
	}
	w := newKeyWalk(j, from.Place, covered, o.count)
	w.Prefix = scan.Prefix
	w.Surplus = o.count / 2
	if isLost {
		w.FirstShardKeys = shardscan.FinishKeys(from.Losses)
	}
	w.MayMerge = cursor == 0 && j.mayMerge(scan.Database, scan.Prefix)
	var reserved reservation
	defer reserved.release(j.c.owner)
	keys, ok := w.readPage(&o, covered.coverage, &reserved)
	switch {
	case !ok && !j.hasMetOutage: // The reply is an error.
	case !ok && cursor != 0:
		j.reply(scanPage(cursor, nil))
	case !ok:
		j.reply(scanPage(table.Issue(scan, cursor, covered.positionAt(from.Place)), nil))
	case !covered.followSlots(j, scan.Prefix):
		j.reply(scanPage(table.Issue(scan, cursor, cursors.Position{}), keys))
	case w.IsAtEnd():
		j.reply(scanPage(0, keys))
	default:
		j.reply(scanPage(table.Issue(scan, cursor, covered.positionAt(w.Place)), keys))
	}
}

// positionAt returns the position from which a scan of the share continues at a place.
func (s *share) positionAt(place shardscan.Place) cursors.Position {
	if s.coverage == allKeys {
		return cursors.Position{Place: place}
	}
	return cursors.Position{Place: place, Share: *s}
}

// keyWalk reads one page of the keys that a client may read.
type keyWalk struct {
	shardscan.Walk
	j *job
}

func newKeyWalk(j *job, from shardscan.Place, covered share, count int) *keyWalk {
	w := &keyWalk{j: j}
	w.Walk = shardscan.Walk{Place: from, End: covered.end, Database: j.c.session.database, Count: count, Filter: w}
	return w
}

// Shows implements shardscan.Filter.
func (w *keyWalk) Shows(name []byte) bool { return w.j.c.mailbox.login.maySee(w.Database, name) }

// Skip implements shardscan.Filter.
func (w *keyWalk) Skip(name []byte) []byte { return w.j.skipHidden(name) }

// advance sends the next requests. hasMore is false if the page was complete. If ok is false, the reply is an error.
func (w *keyWalk) advance() (hasMore, ok bool) {
	requests := w.Requests(w.j.c.server.backend.Map())
	if len(requests) == 0 {
		return false, true
	}
	responses, ok := w.j.runRequests(requests)
	if ok && w.Add(responses) != nil {
		return false, w.j.failed(errBadResponse)
	}
	return ok, ok
}

// fill reads the page, and reserves its memory. It ends the page early if there is no more. A page that has grown after
// many lost cursors also ends before its client would time out. If fill returns false, the reply is an error.
func (w *keyWalk) fill(reserved *reservation) bool {
	deadline := time.Now().Add(w.j.c.server.options.RequestTimeout / 2)
	for {
		hasMore, ok := w.advance()
		isLate := len(w.Names) > max(w.Count, shardscan.FinishKeysMin) && time.Now().After(deadline)
		if !hasMore || isLate || reserved.fitRequest(w.j.c.owner, w.Bytes) != "" {
			return ok
		}
	}
}

// readPage returns the keys of the page that match the options. If it returns false, the reply is an error.
func (w *keyWalk) readPage(o *scanOptions, c coverage, reserved *reservation) (keys [][]byte, ok bool) {
	if !w.fill(reserved) {
		return nil, false
	}
	keys = slices.DeleteFunc(w.Names, func(key []byte) bool { return !o.matches(key) || !w.j.includesKey(c, key) })
	return w.j.filterByType(keys, o.kind)
}

// filterByType returns the keys whose values have the given type. It queries the shards, because scans do not return
// types.
func (j *job) filterByType(keys [][]byte, kind string) (matching [][]byte, ok bool) {
	if kind == "" || len(keys) == 0 {
		return keys, true
	}
	var requests []*flotillav1.Request
	for _, key := range keys {
		shard, ok := j.shard(keyname.InDatabase(j.c.session.database, key))
		if !ok {
			return nil, false
		}
		if n := len(requests); n == 0 || requests[n-1].Shard != uint64(shard) {
			requests = append(requests, &flotillav1.Request{Shard: uint64(shard)})
		}
		last := requests[len(requests)-1]
		last.Ops = append(last.Ops, newRun(j.c.session.database, [][]byte{[]byte("type"), key}, []int{1} /* keys */, true /* isRead */))
	}
	responses, ok := j.runRequests(requests)
	for _, resp := range responses {
		for _, r := range resp.Results {
			if typeReply, err := reply.Decode(r.GetValue()); err == nil && typeReply.Text == kind {
				matching = append(matching, keys[0])
			}
			keys = keys[1:]
		}
	}
	return matching, ok
}

// runRandomKey starts at a random shard, and returns one of the first keys that it finds.
func runRandomKey(j *job) {
	covered, ok := j.shareOf(j.coverage())
	if !ok {
		return
	}
	// The first round starts at the random shard. The second wraps around to the beginning.
	for _, first := range []int{covered.first + rand.IntN(max(covered.end-covered.first, 1)), covered.first} {
		for w := newKeyWalk(j, shardscan.Place{Shard: first}, covered, randomKeyCandidates); !w.IsAtEnd(); {
			hasMore, ok := w.advance()
			if !ok {
				return
			}
			found := slices.DeleteFunc(slices.Clone(w.Names), func(key []byte) bool { return !j.includesKey(covered.coverage, key) })
			if len(found) > 0 {
				j.reply(reply.Bulk(found[rand.IntN(len(found))]))
				return
			}
			if !hasMore {
				w = newKeyWalk(j, w.Place, covered, randomKeyCandidates)
			}
		}
	}
	j.reply(reply.Null())
}

// runCollectionScan runs HSCAN, SSCAN or ZSCAN.
func runCollectionScan(j *job) {
	// If the cursor is invalid, the leader returns the error.
	if cursor, ok := commands.ParseCursor(j.arg(2)); ok && j.exec == nil {
		j.slot.outageCursor = cmp.Or(cursor, keyspace.StartCursor(j.c.server.level()))
		j.slot.isBriefScan = !asksForLargePage(j.args[3:])
	}
	runAtLeader(j)
}

// asksForLargePage reports whether the options of a scan have a large COUNT. Such a step keeps the time of other
// commands, because it might never succeed within scanWait.
func asksForLargePage(options [][]byte) bool {
	for i := 1; i < len(options); i++ {
		if count, _ := syntax.ParseInt(options[i]); syntax.IsWord(options[i-1], "count") && count > shardscan.CountMax {
			return true
		}
	}
	return false
}
