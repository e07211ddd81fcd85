//go:build process && long

package process

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var reportAccounts = flag.Int("report-accounts", 20_000, "the number of accounts in TestReportsBesidePayments")

// TestReportsBesidePayments adds up all accounts once a second, in every other phase. It prints the payments' latencies.
func TestReportsBesidePayments(t *testing.T) {
	c := processes.New(t, 3)
	c.Bootstrap(3, cluster.Shape{Groups: 4})
	payer, reporter, accounts := c.Client(), c.Client(), numberedKeys("account/", *reportAccounts)
	for part := range slices.Chunk(accounts, 10_000) {
		var puts []client.Op
		for _, account := range part {
			puts = append(puts, client.PutOp(account, []byte("0")))
		}
		if _, err := payer.Batch(t.Context(), puts...); err != nil {
			t.Fatal(err)
		}
	}
	var latencies [2][]time.Duration
	var reportTimes []time.Duration
	for phase := range 7 {
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		var reporting sync.WaitGroup
		reporting.Go(func() {
			for phase%2 == 1 && ctx.Err() == nil {
				began := time.Now()
				if sum, count, err := addUp(t.Context(), reporter); sum != 0 || count != len(accounts) || err != nil {
					t.Errorf("%d accounts have a total of %d, error %v", count, sum, err)
				}
				reportTimes = append(reportTimes, time.Since(began))
				pause(ctx, time.Until(began.Add(time.Second)))
			}
		})
		if paid := payAtFixedRate(ctx, t, payer, accounts); phase > 0 { // The first phase warms up.
			latencies[phase%2] = append(latencies[phase%2], paid...)
		}
		reporting.Wait()
		cancel()
	}
	for i, name := range []string{"alone", "beside reports"} {
		slices.Sort(latencies[i])
		n := len(latencies[i])
		t.Logf("%d payments %s: median %v, p99 %v", n, name, latencies[i][n/2], latencies[i][n*99/100])
	}
	slices.Sort(reportTimes)
	t.Logf("%d reports: median %v", len(reportTimes), reportTimes[len(reportTimes)/2])
}

func addUp(ctx context.Context, kv *client.Client) (sum, count int, _ error) {
	for item, err := range kv.Scan(ctx, client.Prefix("account/")) {
		balance, parseErr := strconv.Atoi(string(item.Value))
		if err := errors.Join(err, parseErr); err != nil {
			return 0, 0, err
		}
		sum, count = sum+balance, count+1
	}
	return sum, count, nil
}

// payAtFixedRate begins 200 payments a second until ctx ends, and returns their latencies.
func payAtFixedRate(ctx context.Context, t *testing.T, kv *client.Client, accounts []string) (latencies []time.Duration) {
	var mu sync.Mutex
	var paying sync.WaitGroup
	for due := time.Now(); pause(ctx, time.Until(due)) && ctx.Err() == nil; due = due.Add(5 * time.Millisecond) {
		began, from, to := due, accounts[rand.N(len(accounts))], accounts[rand.N(len(accounts))]
		paying.Go(func() {
			if _, err := kv.Txn().Then(client.IncrOp(from, -1), client.IncrOp(to, 1)).Commit(t.Context()); err != nil {
				t.Errorf("a payment has failed: %v", err)
			}
			mu.Lock()
			defer mu.Unlock()
			latencies = append(latencies, time.Since(began))
		})
	}
	paying.Wait()
	return latencies
}
