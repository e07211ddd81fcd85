//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// tally counts operations by outcome.
type tally struct{ ok, failed, unknown int64 }

func (t *tally) add(e effect) {
	switch e {
	case applied:
		t.ok++
	case notApplied:
		t.failed++
	case uncertain:
		t.unknown++
	}
}

func (t *tally) addAll(o tally) {
	t.ok += o.ok
	t.failed += o.failed
	t.unknown += o.unknown
}

func (t *tally) addHistory(h *history.History) {
	unknown := int64(h.UnknownCount())
	t.addAll(tally{ok: int64(len(h.Ops)) - unknown, failed: int64(h.Failed), unknown: unknown})
}

// counter is a key that several clients increment through different nodes.
type counter struct {
	key string

	// mu guards the fields below.
	mu       sync.Mutex
	outcomes tally
	// seenResults holds the results that increments have returned.
	seenResults map[int64]bool
	problems    []string
}

func newCounter(key string) *counter { return &counter{key: key, seenResults: make(map[int64]bool)} }

// work increments the counter as one client.
func (c *counter) work(ctx context.Context, w incrementer, p pacer) {
	last := int64(0)
	for ctx.Err() == nil {
		opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
		response, known, e := w.incr(opCtx, c.key)
		cancel()
		c.mu.Lock()
		c.outcomes.add(e)
		if known {
			if c.seenResults[response] {
				c.problems = append(c.problems, fmt.Sprintf("two increments of %s returned %d", c.key, response))
			}
			if response <= last {
				c.problems = append(c.problems, fmt.Sprintf("an increment of %s returned %d after an earlier one of the same client had returned %d", c.key, response, last))
			}
			c.seenResults[response] = true
			last = response
		}
		c.mu.Unlock()
		p.rest(ctx, e == applied)
	}
}

// check compares the stored value with the responses.
func (c *counter) check(ctx context.Context, get getter) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	problems := c.problems
	text, err := get(ctx, c.key)
	value, parseErr := strconv.ParseInt("0"+text, 10, 64)
	switch {
	case err != nil || parseErr != nil:
		return append(problems, fmt.Sprintf("counter %s cannot be read: %q, %v, %v", c.key, text, err, parseErr))
	case value < c.outcomes.ok:
		problems = append(problems, fmt.Sprintf("counter %s is %d after %d acknowledged increments: %d are lost", c.key, value, c.outcomes.ok, c.outcomes.ok-value))
	case value > c.outcomes.ok+c.outcomes.unknown:
		problems = append(problems, fmt.Sprintf("counter %s is %d after %d acknowledged and %d unknown increments: %d took effect twice, or took effect although their response said that they had not",
			c.key, value, c.outcomes.ok, c.outcomes.unknown, value-c.outcomes.ok-c.outcomes.unknown))
	}
	return problems
}

// getter reads a key. It returns "" if the key does not exist.
type getter func(ctx context.Context, key string) (string, error)

// list is a key to which several clients append tokens. Each client numbers its own tokens. When the value gets long,
// the list continues in a new key.
type list struct {
	prefix string

	// mu guards the fields below.
	mu       sync.Mutex
	outcomes tally
	tokens   map[token]effect
	// part is the number of the current key.
	part int
	// length counts the tokens in the current key.
	length int
}

type token struct {
	list           string
	client, number int
}

const listTokensMax = 2_000

func (t token) String() string { return fmt.Sprintf("%d.%d ", t.client, t.number) }

// next returns the next token of a client.
func (l *list) next(client, number int) token {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.length++
	if l.length > listTokensMax {
		l.part++
		l.length = 1
	}
	return token{fmt.Sprintf("%s%d", l.prefix, l.part), client, number}
}

// work appends to the list as one client.
func (l *list) work(ctx context.Context, w writer, p pacer, client int) {
	for number := 1; ctx.Err() == nil; number++ {
		t := l.next(client, number)
		opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
		e := w.append(opCtx, t.list, t.String())
		cancel()
		l.mu.Lock()
		l.tokens[t] = e
		l.outcomes.add(e)
		l.mu.Unlock()
		p.rest(ctx, e == applied)
	}
}

// check reads the lists. Every acknowledged token must be present, no token may appear twice, and no rejected token
// may appear. A client's acknowledged tokens must be in order.
func (l *list) check(ctx context.Context, get getter) (problems []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	found := make(map[token]int)
	for i := range l.part + 1 {
		key := fmt.Sprintf("%s%d", l.prefix, i)
		text, err := get(ctx, key)
		if err != nil {
			return append(problems, fmt.Sprintf("list %s cannot be read: %v", key, err))
		}
		last := make(map[int]int) // the last acknowledged number of each client
		for word := range strings.FieldsSeq(text) {
			t := token{list: key}
			if _, err := fmt.Sscanf(word, "%d.%d", &t.client, &t.number); err != nil {
				problems = append(problems, fmt.Sprintf("list %s contains %q, which nobody appended", key, word))
				continue
			}
			found[t]++
			e, appended := l.tokens[t]
			switch {
			case !appended:
				problems = append(problems, fmt.Sprintf("list %s contains %v, which nobody appended", key, t))
			case e == notApplied:
				problems = append(problems, fmt.Sprintf("list %s contains %v, although the response said that it had no effect", key, t))
			case e == applied && t.number < last[t.client]:
				problems = append(problems, fmt.Sprintf("list %s contains %v after %d of the same client", key, t, last[t.client]))
			}
			if e == applied {
				last[t.client] = max(last[t.client], t.number)
			}
		}
	}
	for t, e := range l.tokens {
		switch n := found[t]; {
		case n > 1:
			problems = append(problems, fmt.Sprintf("list %s contains %v %d times", t.list, t, n))
		case n == 0 && e == applied:
			problems = append(problems, fmt.Sprintf("list %s has lost %v, which was acknowledged", t.list, t))
		}
	}
	return problems
}

// bank is a set of accounts in one shard. Transactions move money between them, so their total must never change.
type bank struct {
	prefix string

	// mu guards the fields below.
	mu       sync.Mutex
	outcomes tally
	problems []string
}

const (
	accounts       = 3
	accountBalance = 100
)

func (b *bank) account(i int) string { return fmt.Sprintf("{%s}%d", b.prefix, i) }

// work transfers money as one client.
func (b *bank) work(ctx context.Context, c *client.Client, p pacer, clientID int) {
	for n := clientID; ctx.Err() == nil; n++ {
		opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
		err := b.transfer(opCtx, c, n%accounts, (n+1+n/7%(accounts-1))%accounts, int64(1+n%9))
		cancel()
		b.mu.Lock()
		b.outcomes.add(effectOf(err))
		b.mu.Unlock()
		p.rest(ctx, err == nil)
	}
}

// transfer reads all accounts in one transaction and moves money in a second one,
// which only succeeds if the accounts have not changed.
func (b *bank) transfer(ctx context.Context, c *client.Client, from, to int, amount int64) error {
	balances, err := b.read(ctx, c)
	if errors.Is(err, client.ErrNotFound) {
		return b.open(ctx, c)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errNoEffect, err)
	}
	if from == to || balances[from] < amount {
		return nil
	}
	_, err = c.Txn().
		If(client.ValueIs(b.account(from), decimal(balances[from])), client.ValueIs(b.account(to), decimal(balances[to]))).
		Then(client.PutOp(b.account(from), decimal(balances[from]-amount)), client.PutOp(b.account(to), decimal(balances[to]+amount))).
		Commit(ctx)
	return err
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

func (b *bank) open(ctx context.Context, c *client.Client) error {
	t := c.Txn().If(client.Absent(b.account(0)))
	for i := range accounts {
		t.Then(client.PutOp(b.account(i), decimal(accountBalance)))
	}
	_, err := t.Commit(ctx)
	return err
}

// read reads all accounts in one transaction and checks their sum.
func (b *bank) read(ctx context.Context, c *client.Client) (balances [accounts]int64, err error) {
	t := c.Txn()
	for i := range accounts {
		t.Then(client.GetOp(b.account(i)))
	}
	r, err := t.Commit(ctx)
	if err != nil {
		return balances, err
	}
	sum := int64(0)
	for i, result := range r.Results {
		if result.Err != nil {
			return balances, result.Err
		}
		if balances[i], err = strconv.ParseInt(string(result.Item.Value), 10, 64); err != nil {
			return balances, err
		}
		sum += balances[i]
	}
	if sum != accounts*accountBalance {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.problems = append(b.problems, fmt.Sprintf("the accounts %s have %v, in total %d instead of %d", b.prefix, balances, sum, accounts*accountBalance))
	}
	return balances, nil
}

func (b *bank) check(ctx context.Context, c *client.Client) []string {
	_, err := b.read(ctx, c)
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil && !(errors.Is(err, client.ErrNotFound) && b.outcomes.ok == 0) {
		return append(b.problems, fmt.Sprintf("the accounts %s cannot be read: %v", b.prefix, err))
	}
	return b.problems
}

// readWithRetries returns a getter that retries until it gets a response.
func readWithRetries(c *client.Client) getter {
	return func(ctx context.Context, key string) (value string, err error) {
		err = withRetries(ctx, func() error {
			item, err := c.Get(ctx, key)
			value = string(item.Value)
			if errors.Is(err, client.ErrNotFound) {
				return nil
			}
			return err
		})
		return value, err
	}
}

// withRetries calls the function try until it succeeds or ctx ends.
func withRetries(ctx context.Context, try func() error) error {
	return wait.Poll(wait.Deadline, func() error {
		err := try()
		if err != nil && ctx.Err() != nil {
			return wait.Permanent(err)
		}
		return err
	})
}
