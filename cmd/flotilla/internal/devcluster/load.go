package devcluster

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/bench"
)

const (
	sampleKeys = 10_000
	// loadRate is in requests per second.
	loadRate = 200
	// loadInFlightMax limits the requests that wait for a group without a leader. Further requests are then delayed.
	loadInFlightMax  = 256
	loadReadsPercent = 80
	// loadRound is the time that one line of results covers.
	loadRound = 10 * time.Second
)

// load is the light load of --load. It is a client like any other, so it shows what clients see of moves and failures.
type load struct {
	kv       *client.Client
	workload bench.Workload
}

// newLoad writes the sample data. After a success, the caller must call run.
func newLoad(ctx context.Context, cluster *admin.Client) (*load, error) {
	kv, err := cluster.NewKV(client.Options{})
	if err != nil {
		return nil, err
	}
	l := &load{kv: kv, workload: bench.Workload{
		Clients: 1, Pipeline: loadInFlightMax, Keys: sampleKeys, Item: sampleItem,
		Reads: loadReadsPercent, Rate: loadRate, Duration: loadRound,
	}}
	if err := bench.Prepare(ctx, kv, l.workload); err != nil {
		kv.Close()
		return nil, err
	}
	return l, nil
}

func sampleItem(i int) (name, value []byte) {
	return fmt.Appendf(nil, "sample:user:%d", i),
		fmt.Appendf(nil, `{"id":%d,"email":"user%[1]d@example.com","last_seen":%q}`, i, time.Now().UTC().Format(time.RFC3339))
}

// run sends requests and prints their results until ctx ends. It then closes the client.
func (l *load) run(ctx context.Context, out io.Writer) {
	closed := make(chan struct{})
	context.AfterFunc(ctx, func() {
		l.kv.Close() // This ends the requests that bench.Run waits for.
		close(closed)
	})
	for ; ; l.workload.Seed++ {
		result, err := bench.Run(ctx, l.kv, l.workload, bench.NewMeter(l.workload.Clients))
		if ctx.Err() != nil {
			<-closed
			return
		}
		fmt.Fprintln(out, resultLine(result, err))
	}
}

// resultLine describes a round. err is the error of one failed request, or nil.
func resultLine(r bench.Result, err error) string {
	line := fmt.Sprintf("load: %.0f requests/s", r.OpsPerS)
	if r.Ops > 0 {
		line += fmt.Sprintf(", p99 %.1fms", float64(r.P99us)/1000)
	}
	line += fmt.Sprintf(", %d failed", r.Failed)
	if err != nil {
		line += "; one error: " + admin.OneLine(err)
	}
	return line
}
