package machine

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// The keys of an intent are locked, and its time is fixed. So Prepare can tell which results Resolve will have, except
// for the versions of writes: other keys of the shard may be written in between. It runs the operations with the code
// that Resolve uses, but keeps their writes in memory.
//
// Only the proposer computes a forecast, so it must not change anything, not even the work that the entry is charged.

// Beyond these limits there is no forecast, because doing the work twice would cost more than a round trip.
const (
	// forecastBytesMax limits both the intent and the values in its results.
	forecastBytesMax = 64 << 10
	// forecastReadBytesMax limits the values that are read, and so the changed copies of them in memory.
	forecastReadBytesMax = 1 << 20
)

var errNoForecast = errors.New("the results are known only at Resolve")

// forecast is a view with the writes that operations would have made so far. Their records have version 0.
type forecast struct {
	view
	// written maps store keys to encoded records, or to nil after a removal.
	written map[string][]byte
}

func (f *forecast) Get(storeKey []byte) (value []byte, ok bool, err error) {
	if record, isWritten := f.written[string(storeKey)]; isWritten {
		return record, record != nil, nil
	}
	return f.view.Get(storeKey)
}

// store refuses to write pages, because they are read with iterators, which see only the batch.
func (f *forecast) store(storeKey []byte, r Record) error {
	if r.Type == typeStringPage || largestring.NeedsPages(len(r.Value)) {
		return errNoForecast
	}
	f.written[string(storeKey)] = append(r.appendHead(nil), r.Value...)
	return nil
}

func (f *forecast) remove(storeKey []byte) { f.written[string(storeKey)] = nil }

// canRun reports whether the result of an operation is known. It is not if it depends on the version of an earlier
// write. A splice reads the batch directly.
func (f *forecast) canRun(o *Op, storeKey []byte) bool {
	comparesVersion := o.Condition == putIfVersion || o.Version != 0
	return o.Kind != OpSplice && (!comparesVersion || f.written[string(storeKey)] == nil)
}

// forecastResults returns the results that an intent will have if all compares of its transaction hold. It returns nil
// if it cannot tell. That includes errors of the store, which Resolve will report.
func (m *Machine) forecastResults(b *statestore.Batch, intent *Intent) (results []Result) {
	if intent.Verdict != VerdictComparesHold || intent.size > forecastBytesMax || intent.ResultBytes > forecastBytesMax {
		return nil
	}
	f := &forecast{view: batchView{b}, written: make(map[string][]byte)}
	bytesRead := 0
	for _, p := range intent.Parts {
		x := m.scratch.effectsOn(b, m.shards[p.Shard], intent.Time, m)
		x.view = f
		x.forecast = f
		for i := range p.Ops {
			if o := &p.Ops[i]; !f.canRun(o, x.storeKey(o.Key)) || bytesRead+x.bytesRead > forecastReadBytesMax {
				return nil
			}
			result, err := x.do(&p.Ops[i])
			if err != nil {
				return nil
			}
			results = append(results, result)
		}
		bytesRead += x.bytesRead
	}
	return results
}
