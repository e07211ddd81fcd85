//go:build process && long

package process

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// BenchmarkLimitedBatchJob measures what share of its writes a user keeps beside a batch job, which sends 16 pipelines of
// 1,000 SET. The job runs without a limit, and with a tenth of the rate that it reaches alone. The user has 16
// connections without pipelines. Each iteration compares short runs, and the benchmark reports the medians. It fails if
// the user keeps less than 70 % beside the limited job. Run it with -benchtime 5x.
func BenchmarkLimitedBatchJob(b *testing.B) {
	c := processes.Bootstrap(b, 3, cluster.Shape{})
	addBatchAndWeb(c)
	// measure returns the writes a second of both users, with the given numbers of connections.
	measure := func(webConnections, batchConnections, limit int) (web, batch float64) {
		c.MustRun("user", "set", "batch", "--max-rate", fmt.Sprint(limit))
		batchWrites, stopBatch := writeAs(b, c.RESP(0), "batch", batchConnections, 1000)
		webWrites, stopWeb := writeAs(b, c.RESP(0), "web", webConnections, 1)
		defer stopBatch()
		defer stopWeb()
		pause(b.Context(), 500*time.Millisecond)
		began, webBefore, batchBefore := time.Now(), webWrites.Load(), batchWrites.Load()
		pause(b.Context(), 2*time.Second)
		rate := func(writes *atomic.Int64, before int64) float64 {
			return float64(writes.Load()-before) / time.Since(began).Seconds()
		}
		return rate(webWrites, webBefore), rate(batchWrites, batchBefore)
	}
	figures := make(map[string][]float64)
	for b.Loop() {
		_, nodeRate := measure(0, 16, 0)
		besideUnlimited, _ := measure(16, 16, 0)
		aloneBefore, _ := measure(16, 0, 0)
		besideLimited, limitedRate := measure(16, 16, int(nodeRate/10))
		aloneAfter, _ := measure(16, 0, 0)
		alone := (aloneBefore + aloneAfter) / 2
		for unit, value := range map[string]float64{
			"node-writes/s": nodeRate, "batch-%-of-limit": 1000 * limitedRate / nodeRate, "alone-writes/s": alone,
			"%-kept-unlimited": 100 * besideUnlimited / alone, "%-kept-limited": 100 * besideLimited / alone,
		} {
			figures[unit] = append(figures[unit], value)
		}
	}
	median := func(unit string) float64 { return slices.Sorted(slices.Values(figures[unit]))[len(figures[unit])/2] }
	b.ReportMetric(0, "ns/op") // This hides the duration of an iteration.
	for unit := range figures {
		b.ReportMetric(median(unit), unit)
		b.Logf("%s: %.0f", unit, figures[unit])
	}
	if kept := median("%-kept-limited"); kept < 70 {
		b.Errorf("beside the limited job, the other user keeps %.0f %% of its writes; want at least 70 %%", kept)
	}
}
