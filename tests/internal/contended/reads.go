package contended

import (
	"context"
	"errors"

	"github.com/flotilla-kv/flotilla/client"
)

// read is some keys, and the check of their values. It is made just before the keys are read. An absent key has the
// value "".
type read struct {
	keys  []string
	check func(values []string)
}

// chooseReads returns what a caller reads in one call. isPublic is true if guests may read it all.
func (c *caller) chooseReads() (reads []read, isPublic bool) {
	name := read{keys: []string{c.nameKey()}, check: func(values []string) {
		if values[0] != c.name {
			c.violation("%s has read the name %q", c.name, values[0])
		}
	}}
	switch c.random.IntN(10) {
	case 0:
		return []read{name, c.counterRead()}, false
	case 1:
		return []read{name, c.accountRead()}, false
	}
	reads = []read{name}
	for _, id := range c.chooseRecords(3) {
		reads = append(reads, c.recordRead(id))
	}
	return reads, true
}

func keysOf(reads []read) (keys []string) {
	for _, r := range reads {
		keys = append(keys, r.keys...)
	}
	return keys
}

func (c *caller) checkReads(reads []read, values []string) {
	if keys := keysOf(reads); len(values) != len(keys) {
		c.violation("%s has read the values %q for the keys %q", c.name, values, keys)
		return
	}
	for _, r := range reads {
		r.check(values[:len(r.keys)])
		values = values[len(r.keys):]
	}
}

func (c *caller) readWithTxn() error {
	reads, _ := c.chooseReads()
	return c.withDeadline(func(ctx context.Context) error { return c.get(ctx, reads) })
}

// get reads keys in one Txn, and checks their values.
func (c *caller) get(ctx context.Context, reads []read) error {
	txn := c.kv.Txn()
	for _, key := range keysOf(reads) {
		txn.Then(client.GetOp(key))
	}
	r, err := txn.Commit(ctx)
	if err != nil {
		return err
	}
	var values []string
	for _, result := range r.Results {
		if result.Err != nil && !errors.Is(result.Err, client.ErrNotFound) {
			c.violation("%s cannot read %s: %v", c.name, result.Item.Key, result.Err)
		}
		values = append(values, string(result.Item.Value))
	}
	c.checkReads(reads, values)
	return nil
}
