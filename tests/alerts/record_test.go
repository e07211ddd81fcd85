//go:build process && long

package alerts

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var recording = flag.Bool("record", false, "replace the files in testdata with the recorded metrics")

// scrapedCluster is a cluster whose metrics are recorded.
type scrapedCluster struct {
	*processes.Cluster
	t *testing.T
}

// load writes and reads through the first node until the test ends.
func (c scrapedCluster) load() {
	client := c.Redis(0)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			key := "key" + strconv.Itoa(i%1000)
			go client.Set(ctx, key, i, 0)
			go client.Get(ctx, key)
			time.Sleep(50 * time.Millisecond)
		}
	}()
	c.t.Cleanup(func() { cancel(); <-done })
}

// record scrapes all nodes every 5 seconds. Before scrape n, it calls steps[n] if that is set.
func (c scrapedCluster) record(file string, scrapes int, steps map[int]func()) {
	metricNames := metricsIn(c.t, rulesFile)
	values := make(map[string][]string)
	began := time.Now()
	for n := range scrapes {
		time.Sleep(time.Until(began.Add(time.Duration(n) * interval)))
		if step := steps[n]; step != nil {
			step()
		}
		for i := range c.Nodes {
			for series, value := range c.scrape(i, metricNames, began) {
				for len(values[series]) < n {
					values[series] = append(values[series], "_")
				}
				values[series] = append(values[series], value)
			}
		}
	}
	var out bytes.Buffer
	for _, series := range slices.Sorted(maps.Keys(values)) {
		for len(values[series]) < scrapes {
			values[series] = append(values[series], "_")
		}
		if !isUnused(series, values) {
			fmt.Fprintln(&out, series, compressRuns(values[series]))
		}
	}
	if out.Len() == 0 {
		c.t.Fatalf("the nodes have none of the metrics for %s", file)
	}
	if !*recording {
		return
	}
	if err := os.WriteFile(filepath.Join("testdata", file), out.Bytes(), 0o644); err != nil {
		c.t.Fatal(err)
	}
}

// scrape returns a node's metrics. There are none if it is down.
func (c scrapedCluster) scrape(i int, metricNames []string, began time.Time) map[string]string {
	client := http.Client{Timeout: interval / 2}
	response, err := client.Get("http://" + c.HTTP(i) + "/metrics")
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return nil
	}
	values := make(map[string]string)
	for line := range strings.Lines(string(body)) {
		series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		metric, labels, _ := strings.Cut(series, "{")
		if !slices.Contains(metricNames, metric) {
			continue
		}
		if timestamp, err := strconv.ParseFloat(value, 64); err == nil && strings.HasSuffix(metric, "_timestamp_seconds") && timestamp > 0 {
			value = strconv.Itoa(int(timestamp) - int(began.Unix()))
		}
		labels = strings.TrimSuffix(labels, "}")
		if labels != "" {
			labels = "," + labels
		}
		values[fmt.Sprintf(`%s{job="flotilla",instance=%q%s}`, metric, c.Nodes[i].Name, labels)] = value
	}
	return values
}

// isUnused reports whether a series belongs to a histogram without observations, or counts a kind of request that no
// client has made.
func isUnused(series string, values map[string][]string) bool {
	if head, le, ok := strings.Cut(series, `le="`); ok {
		_, rest, _ := strings.Cut(le, `"`)
		series = head + `le="+Inf"` + rest
	} else if !strings.Contains(series, `kind="`) {
		return false
	}
	return !slices.ContainsFunc(values[series], func(v string) bool { return v != "0" && v != "_" })
}

// compressRuns abbreviates each run of equal values in promtool's notation, such as 5+0x3.
func compressRuns(values []string) string {
	var out []string
	for i := 0; i < len(values); {
		n := i + 1
		for n < len(values) && values[n] == values[i] {
			n++
		}
		switch {
		case n == i+1:
			out = append(out, values[i])
		case values[i] == "_":
			out = append(out, fmt.Sprintf("_x%d", n-i))
		default:
			out = append(out, fmt.Sprintf("%s+0x%d", values[i], n-i-1))
		}
		i = n
	}
	return strings.Join(out, " ")
}

// TestRecordNodes records a cluster that is healthy at first, then loses a node, and then loses its majority.
func TestRecordNodes(t *testing.T) {
	c := scrapedCluster{processes.Bootstrap(t, 3, cluster.Shape{Shards: 64, Groups: 4, Replicas: 3}), t}
	c.load()
	time.Sleep(interval)
	c.record("well.txt", 24 /* scrapes */, nil /* steps */)
	c.record("node-down.txt", 30, map[int]func(){4: func() { c.Kill(2) }})
	c.record("majority-down.txt", 30, map[int]func(){4: func() { c.Kill(1) }})
}

// TestRecordDisk records a node whose disk gets full.
func TestRecordDisk(t *testing.T) {
	disk := t.TempDir()
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=400m", "flotilla", disk).CombinedOutput(); err != nil {
		t.Skipf("SKIPPED a disk that gets full: %v: %s", err, out)
	}
	t.Cleanup(func() {
		if out, err := exec.Command("umount", disk).CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	})
	c := scrapedCluster{processes.New(t, 1), t}
	c.Nodes[0].DataDir = filepath.Join(disk, "n1")
	c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 1, Replicas: 1})
	c.load()
	c.record("disk-full.txt", 24, map[int]func(){4: func() {
		var st syscall.Statfs_t
		if err := syscall.Statfs(disk, &st); err != nil {
			t.Error(err)
		}
		const freeBytes = 60 << 20 // less than the reserve, a quarter of the disk
		if err := os.WriteFile(filepath.Join(disk, "filler"), make([]byte, int64(st.Bavail)*st.Bsize-freeBytes), 0o600); err != nil {
			t.Error(err)
		}
	}})
}
