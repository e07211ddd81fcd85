package main

import (
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestMedianOfValues(t *testing.T) {
	for _, test := range []struct {
		values []float64
		want   float64
	}{{nil, 0}, {[]float64{7}, 7}, {[]float64{9, 1, 5}, 5}, {[]float64{4, 1, 100, 2}, 3}} {
		if got := medianOfValues(test.values); got != test.want {
			t.Errorf("the median of %v is %v, want %v", test.values, got, test.want)
		}
	}
}

// sample returns a report of two systems and two rounds.
func sample() *report {
	r := &report{
		Date:    time.Date(2026, 12, 17, 0, 0, 0, 0, time.UTC),
		Host:    host{CPU: "a <fast> one", Cores: 2},
		Flags:   map[string]string{"rounds": "2"},
		Skipped: []string{"redis: redis-server is not installed"},
	}
	etcd, flotilla := peer{name: "etcd"}, peer{name: ourSystem}
	r.addSystem(etcd, "v3")
	r.addSystem(flotilla, "v1")
	r.addSystem(etcd, "v3")
	for round := range 2 {
		r.add(etcd, workloads[0], round, numbers{Ops: 10, OpsPerS: 100, P50ms: 2, P99ms: 9, Failed: 1, ServerCPUus: 50})
		r.add(flotilla, workloads[0], round, numbers{Ops: 30, OpsPerS: 200 + 200*float64(round), P50ms: 1, P99ms: 3})
	}
	r.fail(failure{System: "etcd", What: "get-64", Error: "no luck"})
	r.computeMedians()
	return r
}

func TestMediansAndRatios(t *testing.T) {
	r := sample()
	if len(r.Medians) != 2 || len(r.Workloads) != 1 || len(r.Systems) != 2 {
		t.Fatalf("the report is %+v, want 2 medians, 1 workload and 2 systems", r)
	}
	theirs, ours := r.Medians[0], r.Medians[1]
	if ours.OpsPerS != 300 || ours.OursToTheirs != nil || theirs.Failed != 2 {
		t.Errorf("the medians are %+v for etcd and %+v for Flotilla, want 2 failures for etcd, and 300 ops/s and no ratios for Flotilla", theirs, ours)
	}
	if q := *theirs.OursToTheirs; q != (ratios{OpsPerS: 3, P50ms: 0.5, P99ms: 3.0 / 9, ServerCPUus: 0}) {
		t.Errorf("the ratios are %+v, want 3, 1/2, 1/3 and 0", q)
	}
	var out strings.Builder
	if err := r.print(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"put, 1 caller", "3.00x", "round 2: 1 requests failed", "no luck", "skipped redis"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, &out)
		}
	}
}

func TestAReportComesBackFromItsFile(t *testing.T) {
	r, file := sample(), filepath.Join(t.TempDir(), "run.json")
	if err := r.save(file); err != nil {
		t.Fatal(err)
	}
	if loaded, err := loadReport(file); err != nil || !reflect.DeepEqual(loaded, r) {
		t.Errorf("%+v came back as %+v, %v", r, loaded, err)
	}
}

func TestParsingProcFilesAndBenchmarkOutput(t *testing.T) {
	// The user and system times are 150 and 50 ticks of 10 ms.
	stat := []byte("42 (a (strange) name) S 1 42 42 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 9 0 1 1 1")
	if cpu, err := cpuOf(stat); err != nil || cpu != 2*time.Second {
		t.Errorf("cpuOf returned %v and error %v, want 2s", cpu, err)
	}
	if peak, err := peakOf([]byte("VmSize:\t 9 kB\nVmHWM:\t    2048 kB\nVmRSS:\t 1 kB\n")); err != nil || peak != 2<<20 {
		t.Errorf("peakOf returned %d and error %v, want 2 MiB", peak, err)
	}
	n, err := parseBenchmark([]byte(`"test","rps","avg_latency_ms","min_latency_ms","p50_latency_ms","p95_latency_ms","p99_latency_ms","max_latency_ms"
"SET","232558.14","4.1","0.9","4.2","5.5","6.6","7.7"
`))
	if want := (numbers{OpsPerS: 232558.14, P50ms: 4.2, P99ms: 6.6, MaxMs: 7.7}); err != nil || n != want {
		t.Errorf("parseBenchmark returned %+v and error %v, want %+v", n, err, want)
	}
}
