//go:build process && long

package process

import (
	"bufio"
	"crypto/rand"
	"flag"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	backupGB       = flag.Float64("backup-gb", 0, "run TestBackupSpeed with this much data")
	backupBaseline = flag.Duration("backup-rest", time.Minute, "how long it measures the load before and after the backup")
	archiveLoad    = flag.Duration("archive-load", 10*time.Second, "how long BenchmarkArchive measures the load before, during and after the archive")
)

const documentBytes = 4 << 10

func documentKey(i int) string { return fmt.Sprint("document:", i) }

// document returns a mix of words and random bytes that compresses to about half its size.
func document(i int) string {
	var seed [32]byte
	copy(seed[:], fmt.Sprint(i))
	random, part := mathrand.NewChaCha8(seed), make([]byte, 120)
	var b strings.Builder
	for n := 0; b.Len() < documentBytes; n++ {
		random.Read(part)
		fmt.Fprintf(&b, `{"part":%d,"of":%d,"kind":"invoice","paid":false,"customer":"customer %d","note":"please deliver in the morning","data":"%s"}`, n, i, i%1000, part)
	}
	return b.String()[:documentBytes]
}

// TestBackupSpeed (make run NAME=backup-speed) backs up a cluster under full load, and restores it. It logs how much
// throughput the load loses, and how the restore compares with the raw disk speed. Both depend on the machine, so it
// asserts only that the data is correct.
func TestBackupSpeed(t *testing.T) {
	if *backupGB == 0 {
		t.Skip("SKIPPED: make run NAME=backup-speed runs it")
	}
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	count := int(*backupGB * 1e9 / documentBytes)
	began := time.Now()
	fillCollections(t, c, count, func(i int) []string { return []string{"SET", documentKey(i), document(i)} })
	t.Logf("%d documents of %d bytes were written in %v", count, documentBytes, time.Since(began).Round(time.Second))

	dir := filepath.Join(t.TempDir(), "backup")
	waitBaseline := func() { pause(t.Context(), *backupBaseline) }
	load := startLoad(t, c)
	rateBefore := load.rateDuring(t, waitBaseline)
	began = time.Now()
	rateDuring := load.rateDuring(t, func() { t.Log(runBackup(t, c, "create", dir)) })
	took := time.Since(began)
	rateAfter := load.rateDuring(t, waitBaseline)
	load.stop()
	keptShare := rateDuring / ((rateBefore + rateAfter) / 2)
	t.Logf("the backup took %v. Requests a second: %.0f before, %.0f meanwhile, %.0f after: %.1f %%", took.Round(time.Second), rateBefore, rateDuring, rateAfter, 100*keptShare)
	for i := range c.Nodes {
		c.Kill(i)
		if err := os.RemoveAll(c.Nodes[i].DataDir); err != nil { // the disk may be too small for both clusters
			t.Fatal(err)
		}
	}
	t.Run("restore", func(t *testing.T) { measureRestore(t, dir, count) })
}

// BenchmarkArchive measures how much throughput clients at full load keep while an archive runs, after its first backup.
// It compares that with the throughput before and after.
func BenchmarkArchive(b *testing.B) {
	c := processes.Bootstrap(b, 3, cluster.Shape{})
	load := startLoad(b, c)
	waitPeriod := func() { pause(b.Context(), *archiveLoad) }
	var rateWithoutArchive, rateWithArchive float64
	for b.Loop() {
		rateWithoutArchive += load.rateDuring(b, waitPeriod) / 2
		archive := c.StartArchive(filepath.Join(b.TempDir(), "archive"), "1s")
		rateWithArchive += load.rateDuring(b, waitPeriod)
		archive.Kill()
		rateWithoutArchive += load.rateDuring(b, waitPeriod) / 2
	}
	b.ReportMetric(0, "ns/op") // The duration is set by -archive-load.
	b.ReportMetric(rateWithoutArchive/float64(b.N), "requests/s-without")
	b.ReportMetric(rateWithArchive/float64(b.N), "requests/s-with")
	b.ReportMetric(100*rateWithArchive/rateWithoutArchive, "%kept")
}

func measureRestore(t *testing.T, dir string, count int) {
	target := processes.Bootstrap(t, 3, cluster.Shape{})
	rawDiskSpeed := diskSpeed(t)
	began := time.Now()
	t.Log(runBackup(t, target, "restore", dir))
	took := time.Since(began)
	speed := 3 /* replicas */ * float64(count) * documentBytes / took.Seconds()
	t.Logf("the restore took %v: %.0f MB/s to all replicas; the disk writes %.0f MB/s bare: %.0f %%", took.Round(time.Second), speed/1e6, rawDiskSpeed/1e6, 100*speed/rawDiskSpeed)
	client := target.Redis(0)
	for range 1000 {
		i := mathrand.IntN(count)
		if value, err := client.Get(t.Context(), documentKey(i)).Result(); err != nil || value != document(i) {
			t.Fatalf("%s differs from what was written (%v)", documentKey(i), err)
		}
	}
}

// diskSpeed writes a 2 GiB file and returns the speed in bytes per second.
func diskSpeed(t *testing.T) float64 {
	file, err := os.Create(filepath.Join(t.TempDir(), "bare"))
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(file.Name())
	defer file.Close()
	block := make([]byte, 1<<20)
	rand.Read(block)
	began := time.Now()
	const blocks = 2048
	for range blocks {
		if _, err := file.Write(block); err != nil {
			t.Fatal(err)
		}
	}
	if err := file.Sync(); err != nil {
		t.Fatal(err)
	}
	return blocks * float64(len(block)) / time.Since(began).Seconds()
}

// fullLoad is a running "flotilla bench". It sends at full speed, unless a flag limits its rate.
type fullLoad struct {
	cmd  *exec.Cmd
	done chan struct{}

	mu sync.Mutex
	// rates holds the throughput of each second so far.
	rates []float64
}

func startLoad(t testing.TB, c *processes.Cluster, flags ...string) *fullLoad {
	l := &fullLoad{done: make(chan struct{})}
	bench := []string{"bench", "--duration", "2h", "--clients", "64", "--keys", "100000", "--value-size", "256"}
	l.cmd = exec.CommandContext(t.Context(), processes.ProductBinary(t), c.Args(append(bench, flags...)...)...)
	progress, err := l.cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := l.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.stop)
	firstRate := make(chan struct{})
	go func() {
		defer close(l.done)
		for lines := bufio.NewScanner(progress); lines.Scan(); {
			var timestamp string
			var rate float64
			if n, _ := fmt.Sscanf(lines.Text(), "%s %f ops/s", &timestamp, &rate); n == 2 {
				l.mu.Lock()
				l.rates = append(l.rates, rate)
				if len(l.rates) == 1 {
					close(firstRate)
				}
				l.mu.Unlock()
			}
		}
	}()
	select {
	case <-firstRate:
	case <-time.After(5 * time.Minute):
		t.Fatal("flotilla bench does not begin")
	}
	return l
}

// rateDuring runs action and returns the average throughput in that time. It fails the test if the load ends first.
func (l *fullLoad) rateDuring(t testing.TB, action func()) float64 {
	t.Helper()
	firstSecond := len(l.ratesSoFar())
	action()
	select {
	case <-l.done:
		t.Fatal("flotilla bench has ended")
	default:
	}
	sum, rates := 0.0, l.ratesSoFar()[firstSecond:]
	for _, rate := range rates {
		sum += rate
	}
	return sum / float64(max(1, len(rates)))
}

func (l *fullLoad) ratesSoFar() []float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rates
}

func (l *fullLoad) stop() {
	l.cmd.Process.Kill() // fails only if it has ended
	<-l.done
	l.cmd.Wait() // the process was killed, so the error is expected
}
