// Transactor is the load of the rows txn-* that use the Go client. It is compiled with the client of each side, because
// the client runs the transactions. So it may use only the API that the latest release has.
//
// Its callers run until its input ends. At short intervals, it prints a line with two numbers: the calls that have
// succeeded since the previous line, and those that have timed out. Any other error ends the program.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

const (
	accounts = 10_000
	// skew is the exponent of a Zipf distribution that gives the first account 15 % of the uses.
	skew           = 1.1
	reportInterval = 10 * time.Millisecond
)

// call runs one transaction.
type call func(ctx context.Context) error

var succeeded, timedOut atomic.Int64

func main() {
	servers := flag.String("servers", "", "the addresses of the nodes, separated by commas")
	workload := flag.String("workload", "", "uniform, skewed or shared")
	clients := flag.Int("clients", 1, "the number of clients")
	callersEach := flag.Int("callers", 1, "the number of callers that share a client")
	flag.Parse()

	ctx := context.Background()
	var calls []call
	for i := range *clients {
		c, err := client.New(client.Options{Servers: strings.Split(*servers, ",")})
		check(err)
		defer c.Close()
		if i == 0 {
			check(openAccounts(ctx, c))
		}
		for range *callersEach {
			next, err := newCall(ctx, c, *workload)
			check(err)
			calls = append(calls, next)
		}
	}

	var isEnding atomic.Bool
	var callers sync.WaitGroup
	for _, next := range calls {
		callers.Go(func() {
			for !isEnding.Load() {
				count(next(ctx))
			}
		})
	}
	go report()
	io.Copy(io.Discard, os.Stdin)
	isEnding.Store(true)
	callers.Wait()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func count(err error) {
	switch {
	case err == nil:
		succeeded.Add(1)
	case errors.Is(err, context.DeadlineExceeded):
		timedOut.Add(1)
	default:
		log.Fatal(err)
	}
}

func report() {
	for range time.Tick(reportInterval) {
		fmt.Println(succeeded.Swap(0), timedOut.Swap(0))
	}
}

func account(i uint64) string { return fmt.Sprintf("account-%05d", i) }

// openAccounts sets all balances to 0. They may become negative.
func openAccounts(ctx context.Context, c *client.Client) error {
	const accountsPerTxn = 500
	for first := uint64(0); first < accounts; first += accountsPerTxn {
		txn := c.Txn()
		for i := range uint64(accountsPerTxn) {
			txn.Then(client.PutOp(account(first+i), []byte("0")))
		}
		if _, err := txn.Commit(ctx); err != nil {
			return err
		}
	}
	return nil
}

// newCall returns the call of one caller.
func newCall(ctx context.Context, c *client.Client, workload string) (call, error) {
	random := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	switch workload {
	case "uniform":
		return transfers(c, func() uint64 { return random.Uint64N(accounts) }), nil
	case "skewed":
		return transfers(c, rand.NewZipf(random, skew, 1, accounts-1).Uint64), nil
	case "shared":
		from, to, err := accountsInTwoGroups(ctx, c)
		return func(ctx context.Context) error {
			_, err := c.Txn().Then(client.IncrOp(from, -1), client.IncrOp(to, 1)).Commit(ctx)
			return err
		}, err
	}
	return nil, fmt.Errorf("there is no workload %q", workload)
}

// transfers returns a call that moves 1 between two different accounts, which it gets from choose.
func transfers(c *client.Client, choose func() uint64) call {
	return func(ctx context.Context) error {
		from, to := account(choose()), account(choose())
		for to == from {
			to = account(choose())
		}
		return c.Update(ctx, func(tx *client.Tx) error {
			if err := tx.Prefetch(from, to); err != nil {
				return err
			}
			return errors.Join(add(tx, from, -1), add(tx, to, 1))
		})
	}
}

func add(tx *client.Tx, key string, amount int) error {
	item, err := tx.Get(key)
	if err != nil {
		return err
	}
	balance, err := strconv.Atoi(string(item.Value))
	if err != nil {
		return err
	}
	tx.Put(key, []byte(strconv.Itoa(balance+amount)))
	return nil
}

// accountsInTwoGroups returns the first account, and the first one that another group holds.
func accountsInTwoGroups(ctx context.Context, c *client.Client) (first, second string, _ error) {
	home, err := c.Locate(ctx, account(0))
	if err != nil {
		return "", "", err
	}
	for i := range uint64(accounts) {
		if route, err := c.Locate(ctx, account(i)); err != nil || route.Group != home.Group {
			return account(0), account(i), err
		}
	}
	return "", "", errors.New("one group holds all accounts")
}
