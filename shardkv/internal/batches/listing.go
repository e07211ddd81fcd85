package batches

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// If a program calls KEYS or SCAN, the leader lists the keys of all shards, and runs the program again. If the keys are too
// many, SCAN takes steps; see scans.go.

const (
	// listedKeysMax limits the keys in a listing. A script that deletes them needs a compare and an operation for each.
	listedKeysMax = limits.RequestOpsMax / 2
	// ListingsMax limits the listings of one program.
	ListingsMax = 16
	// concurrentScansMax limits the requests in flight for a listing.
	concurrentScansMax = 64
)

// ErrTooManyKeys ends a listing.
var ErrTooManyKeys = fmt.Errorf("a script cannot list more than %d keys", listedKeysMax)

// SendFunc is a function that sends a request through the node's client, which routes it to the right node.
type SendFunc = func(*flotillav1.Request, func(*flotillav1.Response, error))

// listing collects the names of all keys with a prefix.
type listing struct {
	send     SendFunc
	shardMap *shardmap.Map
	prefix   []byte
	done     func(error)
	unsent   []scanTask
	names    [][]byte
}

// scanTask is a run of shards, or one shard and the name at which its scan continues.
type scanTask struct {
	run   []uint32
	start []byte
}

// List scans all shards for the keys with a prefix, and keeps them for the program's next runs. It calls the function done
// exactly once.
func (p *Program) List(send SendFunc, m *shardmap.Map, prefix []byte, done func(error)) {
	l := &listing{send: send, shardMap: m, prefix: prefix}
	l.done = func(err error) {
		if p.Listings == nil {
			p.Listings = make(map[string][][]byte)
		}
		if err == nil {
			p.Listings[string(prefix)] = l.names
		}
		done(err)
	}
	l.addShards(shardscan.SortByGroup(m, 0, len(m.Shards)))
	l.sendRound()
}

func (l *listing) addShards(shards []uint32) {
	for _, run := range shardscan.Runs(l.shardMap, shards) {
		l.unsent = append(l.unsent, scanTask{run: run})
	}
}

func (l *listing) sendRound() {
	tasks := l.unsent[:min(len(l.unsent), concurrentScansMax)]
	l.unsent = l.unsent[len(tasks):]
	requests := make([]*flotillav1.Request, len(tasks))
	for i, t := range tasks {
		op := &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Start: t.start, Prefix: l.prefix, KeysOnly: true}}}
		requests[i] = shardscan.AddRun(&flotillav1.Request{Ops: []*flotillav1.Op{op}}, t.run, 0 /* keysMax */)
	}
	sendAll(l.send, requests, func(responses []*flotillav1.Response, err error) {
		for i := 0; i < len(tasks) && err == nil; i++ {
			err = l.addPages(tasks[i].run, responses[i])
		}
		if err != nil || len(l.unsent) == 0 {
			l.done(err)
			return
		}
		l.sendRound()
	})
}

// addPages adds the names of a response, and tasks for what it has left out.
func (l *listing) addPages(run []uint32, r *flotillav1.Response) error {
	pages, scannedShards, err := shardscan.SplitResponse(run, r)
	for _, page := range pages {
		for _, pair := range page.GetPairs() {
			l.names = append(l.names, pair.GetKey())
		}
		if next := page.GetNext(); len(next) > 0 {
			l.unsent = append(l.unsent, scanTask{run[page.Index:][:1], next})
		}
	}
	l.addShards(run[scannedShards:])
	if len(l.names) > listedKeysMax {
		return ErrTooManyKeys
	}
	return err
}

// ListingFailed returns the response to a program whose keys could not be listed.
func ListingFailed(err error) *flotillav1.Response {
	if errors.Is(err, ErrTooManyKeys) {
		return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: err.Error()}
	}
	return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: fmt.Sprintf("listing the keys: %v", err)}
}

func (p *Program) hasScript() bool {
	return slices.ContainsFunc(p.Commands, func(c Command) bool { return c.isScript() })
}

// PrepareCommit completes the result of a run on a snapshot. If the commit needs a higher group as its home, the
// program becomes unfinished.
func (r *Result) PrepareCommit(keys Keys, shardCount int) {
	if len(r.DonePrograms) == 0 || len(r.DonePrograms[0].changes) == 0 {
		return
	}
	p := r.DonePrograms[0]
	r.Entry.Parts = append(r.Entry.Parts, p.grownRanges(keys, shardCount)...)
	p.ComparedShards = nil
	for _, part := range r.Entry.Parts {
		p.ComparedShards = append(p.ComparedShards, part.Shard)
	}
	if slices.ContainsFunc(p.ComparedShards, keys.IsInHigherGroup) {
		r.DonePrograms, r.Unfinished = nil, []UnfinishedProgram{{Program: p, Reason: UsesOtherGroups}}
	}
}

// grownRanges returns compares that hold while some of a program's listings are current. These are the listings to which a
// script has added more keys than it has removed, as one does that enforces a quota. If all listings were compared, or that
// of a whole database, other clients could make any such program fail for ever by creating keys.
func (p *Program) grownRanges(keys Keys, shardCount int) (parts []machine.TxnPart) {
	if !p.hasScript() {
		return nil
	}
	for _, prefix := range slices.Sorted(maps.Keys(p.Listings)) {
		if _, inDatabase := keyname.Split([]byte(prefix)); len(inDatabase) == 0 || !p.grows(prefix) {
			continue
		}
		exist := make([][]machine.Compare, shardCount)
		for _, name := range p.Listings[prefix] {
			exist[keys.Shard(name)] = append(exist[keys.Shard(name)], machine.Exists(name))
		}
		for shard, compares := range exist {
			count := machine.CountIs(machine.Span{Prefix: []byte(prefix)}, uint64(len(compares)))
			parts = append(parts, machine.TxnPart{Shard: shardmap.ShardID(shard), Compares: append(compares, count)})
		}
	}
	return parts
}

// grows reports whether the program's changes leave more keys with a prefix than its listing has.
func (p *Program) grows(prefix string) bool {
	names := make(map[string]bool)
	for _, name := range p.Listings[prefix] {
		names[string(name)] = true
	}
	for i := range p.changes {
		if c := &p.changes[i]; c.Deleted {
			delete(names, string(c.Key))
		} else if !c.Page && strings.HasPrefix(string(c.Key), prefix) {
			names[string(c.Key)] = true
		}
	}
	return len(names) > len(p.Listings[prefix])
}
