package contended

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// A record is some keys that always get the same new value in one transaction. So a history can treat it as one key.
const (
	recordCount = 32
	hotRecord   = 0
	// recordPrefix begins the keys of all records.
	recordPrefix = "record/"
)

// records is the history of all records.
type records struct {
	lastValue atomic.Int64

	// mu guards histories while callers run.
	mu        sync.Mutex
	histories [recordCount][]*op
}

// recordKeys returns the keys of a record. Those of the cold records are in any shards.
func (l *Load) recordKeys(id int) (keys []string) {
	for i, suffix := range l.tags {
		if id != hotRecord {
			suffix = fmt.Sprint("/", i)
		}
		keys = append(keys, fmt.Sprint(recordPrefix, id, suffix))
	}
	return keys
}

// chooseRecords returns n different records.
func (c *caller) chooseRecords(n int) []int {
	ids := c.random.Perm(recordCount)[:n]
	if c.random.IntN(8) == 0 && !slices.Contains(ids, hotRecord) {
		ids[0] = hotRecord
	}
	return ids
}

// beginWrite returns a write of a new value that begins now.
func (c *caller) beginWrite(record int) *op {
	return &op{caller: c.name, record: record, isWrite: true, value: c.records.lastValue.Add(1), begin: time.Since(c.began)}
}

func (c *caller) beginRead(record int) *op {
	return &op{caller: c.name, record: record, begin: time.Since(c.began)}
}

// endOp adds an operation that has ended now. values has the response to a read.
func (c *caller) endOp(o *op, values []string) {
	o.end = time.Since(c.began)
	if !o.isWrite {
		if len(values) != len(c.tags) || slices.Min(values) != slices.Max(values) {
			c.violation("%s has read the values %q in record %d, want equal ones", c.name, values, o.record)
			return
		}
		o.value = c.number(values[0])
	}
	c.records.add(o)
}

func (r *records) add(o *op) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.histories[o.record] = append(r.histories[o.record], o)
}

func (c *caller) recordRead(id int) read {
	o := c.beginRead(id)
	return read{keys: c.recordKeys(id), check: func(values []string) { c.endOp(o, values) }}
}

func (c *caller) putHotRecord() error {
	o := c.beginWrite(hotRecord)
	var puts []client.Op
	for _, key := range c.recordKeys(hotRecord) {
		puts = append(puts, client.PutOp(key, decimal(o.value)))
	}
	_, isApplied, err := c.write(puts...)
	if isApplied {
		c.endOp(o, nil)
	}
	return err
}

func (l *Load) checkHistories() {
	for id, ops := range l.records.histories {
		if err := checkHistory(ops); err != nil {
			l.violation("the history of record %d is not linearizable: %v", id, err)
		}
	}
}
