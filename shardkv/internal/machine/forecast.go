package machine

import (
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A forecast is the results that a prepared transaction (an intent) will have when it commits. Prepare returns it, which
// saves a round trip. The keys are locked and the time is fixed, so only the versions of writes are unknown: other keys of
// the shard may be written in between. Prepare runs the code that Resolve uses, but keeps the writes in memory.
//
// Prepare cannot reserve the versions, because watches need them in the order of the writes.
//
// Only the proposer computes a forecast, so it must not change anything, not even the work that the entry is charged.

// Beyond these limits there is no forecast, because doing the work twice would cost more than a round trip.
const (
	// forecastBytesMax limits both the intent and the values in its results.
	forecastBytesMax = 64 << 10
	// forecastReadBytesMax limits the values that are read, and so the changed copies of them in memory.
	forecastReadBytesMax = 1 << 20
)

// forecast is a view with the writes that operations would have made so far. Their records have version 0.
type forecast struct {
	view
	// written maps store keys to records, or to nil after a removal. Strings are not split into pages.
	written map[string]*Record
	// cleared lists the ranges that clears have deleted, before the writes in written.
	cleared []storedRange
	// hasPages is true if a write would have stored pages.
	hasPages bool
	// dropsWrites is true if nothing will be read any more.
	dropsWrites bool
}

func (f *forecast) Get(storeKey []byte) (value []byte, ok bool, err error) {
	r, isWritten := f.written[string(storeKey)]
	switch {
	case r != nil:
		return append(r.appendHead(nil), r.Value...), true, nil
	case isWritten, slices.ContainsFunc(f.cleared, func(c storedRange) bool { return c.contains(string(storeKey)) }):
		return nil, false, nil
	}
	return f.view.Get(storeKey)
}

// store keeps the memory of the record's value.
func (f *forecast) store(storeKey []byte, r Record) {
	f.hasPages = f.hasPages || r.Type == typeStringPage || largestring.NeedsPages(len(r.Value))
	if !f.dropsWrites {
		f.set(storeKey, new(r))
	}
}

// set records a write, or a removal if r is nil.
func (f *forecast) set(storeKey []byte, r *Record) {
	if f.written == nil {
		f.written = make(map[string]*Record)
	}
	f.written[string(storeKey)] = r
}

func (f *forecast) clear(ranges []storedRange) {
	f.cleared = append(f.cleared, ranges...)
	for _, c := range ranges {
		maps.DeleteFunc(f.written, func(storeKey string, _ *Record) bool { return c.contains(storeKey) })
	}
}

// comparesNewVersion reports whether an operation depends on the version of an earlier write, which is not known yet.
func (f *forecast) comparesNewVersion(o *Op, storeKey []byte) bool {
	if o.Condition != putIfVersion && o.Version == 0 {
		return false
	}
	r := f.written[string(storeKey)]
	return r != nil && r.Version == 0
}

// forecastResults returns the results that an intent will have if all compares of its transaction hold. It returns nil
// if it cannot tell. That includes errors of the store, which Resolve will report.
func (m *Machine) forecastResults(b *statestore.Batch, intent *Intent) (results []Result) {
	if intent.Verdict != VerdictComparesHold || intent.size > forecastBytesMax || intent.ResultBytes > forecastBytesMax {
		return nil
	}
	f := &forecast{view: batchView{b}}
	bytesRead := 0
	for _, p := range intent.Parts {
		x := m.scratch.effectsOn(b, m.shards[p.Shard], intent.Time, m)
		x.view = f
		x.forecast = f
		for i := range p.Ops {
			if o := &p.Ops[i]; o.Kind == OpSplice || f.comparesNewVersion(o, x.storeKey(o.Key)) || bytesRead+x.bytesRead > forecastReadBytesMax {
				return nil
			}
			result, err := x.do(&p.Ops[i])
			if err != nil || f.hasPages { // Pages are read with iterators, which see only the batch.
				return nil
			}
			results = append(results, result)
		}
		bytesRead += x.bytesRead
	}
	return results
}
