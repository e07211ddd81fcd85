//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ledger is a set of accounts across all shards. Several clients move money between them, and append each transfer to
// their journal in the same transaction. So the total never changes, and the journals determine each balance.
type ledger struct {
	name     string
	accounts []string

	// mu guards the fields below.
	mu       sync.Mutex
	outcomes tally
	// audits counts the completed audits.
	audits int
	// transfers holds the outcome of every transfer that was attempted.
	transfers map[transfer]effect
	problems  []string
}

// transfer moves money from one account to another. Its client and number identify it.
type transfer struct{ client, number, from, to, amount int }

const (
	ledgerAccounts = 100
	ledgerBalance  = 1_000
	// Half of all transfers come from the first ledgerHotAccounts accounts.
	ledgerHotAccounts = 5
	// journalEntries is the number of entries per journal key.
	journalEntries = 500
	// An audit reads all accounts, so its client pauses auditSlowdown times as long as the others.
	auditSlowdown = 25
)

func newLedger(name string) *ledger {
	l := &ledger{name: name, transfers: make(map[transfer]effect)}
	for i := 0; len(l.accounts) < ledgerAccounts; i++ {
		account := fmt.Sprintf("%s-account-%d", name, i)
		if shardmap.Shard([]byte(account), shards) == shardmap.ShardID(len(l.accounts)%shards) {
			l.accounts = append(l.accounts, account)
		}
	}
	return l
}

func (l *ledger) journal(client, part int) string {
	return fmt.Sprintf("%s-journal-%d-%d", l.name, client, part)
}

func (t transfer) String() string {
	return fmt.Sprintf("%d.%d:%d>%d=%d ", t.client, t.number, t.from, t.to, t.amount)
}

// teller accesses the accounts through one kind of client.
type teller interface {
	// add moves the amount with increments.
	add(ctx context.Context, from, to string, amount int, journal, entry string) error
	// swap reads both accounts and writes them if they have not changed.
	swap(ctx context.Context, from, to string, amount int, journal, entry string) error
	// read reads keys atomically. A missing key has the value "".
	read(ctx context.Context, keys []string) ([]string, error)
	// effect returns the outcome of a transfer that returned err.
	effect(err error) effect
}

// open creates all accounts with their initial balance, unless another client already has.
func (l *ledger) open(ctx context.Context, c *client.Client) {
	t := c.Txn().If(client.Absent(l.accounts[0]))
	for _, account := range l.accounts {
		t.Then(client.PutOp(account, decimal(ledgerBalance)))
	}
	for ctx.Err() == nil {
		opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
		_, err := t.Commit(opCtx)
		cancel()
		if err == nil {
			return
		}
		sleep(ctx, thinkTime)
	}
}

// work transfers money as one client.
func (l *ledger) work(ctx context.Context, teller teller, p pacer, clientID int) {
	random := rand.New(rand.NewPCG(uint64(clientID), uint64(len(l.name))))
	for number := 0; ctx.Err() == nil; number++ {
		from := random.IntN([...]int{ledgerAccounts, ledgerHotAccounts}[random.IntN(2)])
		t := transfer{client: clientID, number: number, from: from, to: (from + 1 + random.IntN(ledgerAccounts-1)) % ledgerAccounts, amount: 1 + random.IntN(9)}
		move := teller.add
		if random.IntN(2) == 0 {
			move = teller.swap
		}
		opCtx, cancel := context.WithTimeout(context.Background(), opTimeout)
		err := move(opCtx, l.accounts[t.from], l.accounts[t.to], t.amount, l.journal(clientID, number/journalEntries), t.String())
		cancel()
		e := teller.effect(err)
		l.mu.Lock()
		l.transfers[t] = e
		l.outcomes.add(e)
		l.mu.Unlock()
		p.rest(ctx, e == applied)
	}
}

// audit repeatedly checks the total of all accounts.
func (l *ledger) audit(ctx context.Context, teller teller, p pacer) {
	for ctx.Err() == nil {
		// On a slow machine, reading all accounts can take longer than opTimeout.
		opCtx, cancel := context.WithTimeout(ctx, wait.Deadline)
		values, err := teller.read(opCtx, l.accounts)
		cancel()
		if err == nil {
			l.checkTotal(values)
		}
		p.count(err == nil)
		sleep(ctx, auditSlowdown*p.pause)
	}
}

func (l *ledger) checkTotal(values []string) {
	sum := 0
	for i, value := range values {
		n, err := strconv.Atoi(value)
		if err != nil {
			l.problem("account %s is %q while others exist", l.accounts[i], value)
			return
		}
		sum += n
	}
	if sum != ledgerAccounts*ledgerBalance {
		l.problem("the accounts %s have %d in total instead of %d: %v", l.name, sum, ledgerAccounts*ledgerBalance, values)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.audits++
}

func (l *ledger) problem(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.problems = append(l.problems, fmt.Sprintf(format, args...))
}

// check reads the accounts and journals atomically. It compares them with each other, and with the responses that the
// clients got. Call it after the load has stopped.
func (l *ledger) check(ctx context.Context, teller teller) []string {
	var journals []string
	lastNumber := make(map[int]int)
	for t := range l.transfers {
		lastNumber[t.client] = max(lastNumber[t.client], t.number)
	}
	for clientID, number := range lastNumber {
		for part := range number/journalEntries + 1 {
			journals = append(journals, l.journal(clientID, part))
		}
	}
	var values []string
	err := withRetries(ctx, func() (err error) {
		values, err = teller.read(ctx, append(journals, l.accounts...))
		return err
	})
	if err != nil {
		return append(l.problems, fmt.Sprintf("the accounts %s cannot be read: %v", l.name, err))
	}
	problems := l.problems
	balances := make([]int, ledgerAccounts)
	journaled := make(map[transfer]int)
	for word := range strings.FieldsSeq(strings.Join(values[:len(journals)], "")) {
		var t transfer
		if _, err := fmt.Sscanf(word, "%d.%d:%d>%d=%d", &t.client, &t.number, &t.from, &t.to, &t.amount); err != nil {
			problems = append(problems, fmt.Sprintf("a journal of %s contains %q, which nobody wrote", l.name, word))
			continue
		}
		journaled[t]++
		balances[t.from] -= t.amount
		balances[t.to] += t.amount
	}
	for t, times := range journaled {
		switch e, attempted := l.transfers[t]; {
		case !attempted:
			problems = append(problems, fmt.Sprintf("the transfer %vof %s took effect, but nobody attempted it", t, l.name))
		case e == notApplied:
			problems = append(problems, fmt.Sprintf("the transfer %vof %s took effect, although the response said that it did not", t, l.name))
		case times > 1:
			problems = append(problems, fmt.Sprintf("the transfer %vof %s took effect %d times", t, l.name, times))
		}
	}
	for t, e := range l.transfers {
		if e == applied && journaled[t] == 0 {
			problems = append(problems, fmt.Sprintf("the transfer %vof %s is lost, although it was acknowledged", t, l.name))
		}
	}
	for i, value := range values[len(journals):] {
		if want := strconv.Itoa(ledgerBalance + balances[i]); value != want && len(journaled) > 0 {
			problems = append(problems, fmt.Sprintf("account %s has %q, but the journals say %s: transfers took effect in part", l.accounts[i], value, want))
		}
	}
	return problems
}

// goTeller uses the Go client.
type goTeller struct{ *client.Client }

func (g goTeller) add(ctx context.Context, from, to string, amount int, journal, entry string) error {
	_, err := g.Txn().Then(client.IncrOp(from, -int64(amount)), client.IncrOp(to, int64(amount)), client.AppendOp(journal, []byte(entry))).Commit(ctx)
	return err
}

func (g goTeller) swap(ctx context.Context, from, to string, amount int, journal, entry string) error {
	balances, err := g.read(ctx, []string{from, to})
	if err != nil {
		return fmt.Errorf("%w: %w", errNoEffect, err)
	}
	fromBalance, fromErr := strconv.Atoi(balances[0])
	toBalance, toErr := strconv.Atoi(balances[1])
	if err := errors.Join(fromErr, toErr); err != nil {
		return fmt.Errorf("%w: %w", errNoEffect, err)
	}
	r, err := g.Txn().
		If(client.ValueIs(from, []byte(balances[0])), client.ValueIs(to, []byte(balances[1]))).
		Then(client.PutOp(from, decimal(int64(fromBalance-amount))), client.PutOp(to, decimal(int64(toBalance+amount))), client.AppendOp(journal, []byte(entry))).
		Commit(ctx)
	if err == nil && !r.Succeeded {
		return client.ErrConditionFailed
	}
	return err
}

func (g goTeller) read(ctx context.Context, keys []string) ([]string, error) {
	t := g.Txn()
	for _, key := range keys {
		t.Then(client.GetOp(key))
	}
	r, err := t.Commit(ctx)
	values := make([]string, len(r.Results))
	for i, result := range r.Results {
		if result.Err != nil && !errors.Is(result.Err, client.ErrNotFound) {
			return nil, result.Err
		}
		values[i] = string(result.Item.Value)
	}
	return values, err
}

func (g goTeller) effect(err error) effect {
	if errors.Is(err, errNoEffect) {
		return notApplied // only a read failed, so nothing was written
	}
	return goWriter(g).effect(err)
}

// viewTeller is a goTeller that reads through a view.
type viewTeller struct{ goTeller }

// read reads the keys one by one, so that only the view keeps them at one moment.
func (g viewTeller) read(ctx context.Context, keys []string) (values []string, err error) {
	err = g.View(ctx, func(v *client.View) error {
		for _, key := range keys {
			item, err := v.Get(ctx, key)
			if err != nil && !errors.Is(err, client.ErrNotFound) {
				return err
			}
			values = append(values, string(item.Value))
		}
		return nil
	})
	return values, err
}

// redisTeller uses a node's Redis port.
type redisTeller struct{ *redis.Client }

func (r redisTeller) add(ctx context.Context, from, to string, amount int, journal, entry string) error {
	_, err := r.TxPipelined(ctx, func(p redis.Pipeliner) error {
		p.DecrBy(ctx, from, int64(amount))
		p.IncrBy(ctx, to, int64(amount))
		p.Append(ctx, journal, entry)
		return nil
	})
	return err
}

func (r redisTeller) swap(ctx context.Context, from, to string, amount int, journal, entry string) error {
	return r.Watch(ctx, func(tx *redis.Tx) error {
		fromBalance, fromErr := tx.Get(ctx, from).Int()
		toBalance, toErr := tx.Get(ctx, to).Int()
		if err := errors.Join(fromErr, toErr); err != nil {
			return fmt.Errorf("%w: %w", errNoEffect, err)
		}
		_, err := tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
			p.Set(ctx, from, fromBalance-amount, 0)
			p.Set(ctx, to, toBalance+amount, 0)
			p.Append(ctx, journal, entry)
			return nil
		})
		return err
	}, from, to)
}

// read uses MGET or MULTI, at random.
func (r redisTeller) read(ctx context.Context, keys []string) ([]string, error) {
	values := make([]string, len(keys))
	if rand.IntN(2) == 0 {
		found, err := r.MGet(ctx, keys...).Result()
		for i, value := range found {
			values[i], _ = value.(string) // nil if absent
		}
		return values, err
	}
	replies, err := r.TxPipelined(ctx, func(p redis.Pipeliner) error {
		for _, key := range keys {
			p.Get(ctx, key)
		}
		return nil
	})
	if len(replies) != len(keys) {
		return nil, err
	}
	for i, response := range replies {
		if values[i], err = response.(*redis.StringCmd).Result(); err != nil && !errors.Is(err, redis.Nil) {
			return nil, err
		}
	}
	return values, nil
}

func (r redisTeller) effect(err error) effect { return effectOf(convertError(err)) }
