package contended

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/client"
)

const (
	accountCount = 16
	hotAccount   = 0
)

// accounts has the balances that follow from the committed transfers. They begin at 0, and may be negative.
type accounts [accountCount]atomic.Int64

func (l *Load) accountKey(id int) string {
	if id == hotAccount {
		return "account" + l.tags[1]
	}
	return fmt.Sprint("account/", id)
}

// transfer moves an amount between two accounts. Most transfers use the hot account.
func (c *caller) transfer() error {
	ids, amount := c.random.Perm(accountCount), 1+c.random.Int64N(1000)
	from, to := ids[0], ids[1]
	if c.random.IntN(4) > 0 && to != hotAccount {
		from = hotAccount
	}
	keys, changes := []string{c.accountKey(from), c.accountKey(to), c.tallyKey()}, []int64{-amount, amount, 1}
	c.count(func(n *Counts) { n.Updates++ })
	// Update may outlast its context, because it asks for the outcome of its commit.
	_, err := c.withContext(func(ctx context.Context) error {
		return c.kv.Update(ctx, func(tx *client.Tx) error { return c.addToKeys(tx, keys, changes) })
	})
	if c.settle(err) {
		c.accounts[from].Add(-amount)
		c.accounts[to].Add(amount)
	}
	return err
}

func (c *caller) addToKeys(tx *client.Tx, keys []string, changes []int64) error {
	c.count(func(n *Counts) { n.Attempts++ })
	if err := tx.Prefetch(keys...); err != nil {
		return err
	}
	for i, key := range keys {
		item, err := tx.Get(key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		n := c.number(string(item.Value))
		if key == c.tallyKey() {
			c.checkTally(n)
		}
		tx.Put(key, decimal(n+changes[i]))
	}
	return nil
}

func (l *Load) accountRead() read {
	r := read{check: func(values []string) {
		if sum := l.sum(values); sum != 0 {
			l.violation("a read has the balances %q with the sum %d, want 0", values, sum)
		}
	}}
	for id := range accountCount {
		r.keys = append(r.keys, l.accountKey(id))
	}
	return r
}

// finalAccountRead is for the time after all transfers have ended.
func (l *Load) finalAccountRead() read {
	return read{keys: l.accountRead().keys, check: func(values []string) {
		for id, value := range values {
			if wanted := l.accounts[id].Load(); l.number(value) != wanted {
				l.violation("account %d has the balance %s, but its transfers add up to %d", id, value, wanted)
			}
		}
	}}
}
