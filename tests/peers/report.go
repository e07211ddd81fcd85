package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"
)

// report holds all results of a run. Other programs depend on its JSON field
// names.
type report struct {
	Date      time.Time         `json:"date"`
	Host      host              `json:"host"`
	Flags     map[string]string `json:"flags"`
	Systems   []systemInfo      `json:"systems"`
	Workloads []workloadInfo    `json:"workloads"`
	Medians   []median          `json:"medians"`
	Rounds    []measurement     `json:"rounds"`
	Failures  []failure         `json:"failures,omitempty"`
	// Skipped names each skipped system or workload, with the reason.
	Skipped []string `json:"skipped,omitempty"`
}

type systemInfo struct {
	Name    string `json:"name"`
	Version string `json:"version"`
	Note    string `json:"note,omitempty"`
}

type workloadInfo struct {
	Name  string `json:"name"`
	Title string `json:"title"`
}

// numbers holds the results of one workload on one system, or their medians.
// Latencies cover only successful requests.
type numbers struct {
	// Ops counts the successful requests.
	Ops     int     `json:"ops"`
	Failed  int     `json:"failed"`
	OpsPerS float64 `json:"ops_per_s"`
	P50ms   float64 `json:"p50_ms"`
	P99ms   float64 `json:"p99_ms"`
	// P999ms is 0 if it was not measured.
	P999ms float64 `json:"p999_ms,omitempty"`
	MaxMs  float64 `json:"max_ms"`
	// WorstP99ms is the p99 of the worst second, or 0 if it was not measured.
	WorstP99ms float64 `json:"worst_second_p99_ms,omitempty"`
	// These fields give the CPU time per operation and in percent of one core, for
	// all servers together and for the client's process.
	ServerCPUus      float64 `json:"server_cpu_us_per_op"`
	ServerCPUPercent float64 `json:"server_cpu_percent"`
	ClientCPUus      float64 `json:"client_cpu_us_per_op"`
	ClientCPUPercent float64 `json:"client_cpu_percent"`
	// ServerMemoryMB is the sum of the servers' peak resident memory.
	ServerMemoryMB float64 `json:"server_memory_mb"`
}

type measurement struct {
	System   string `json:"system"`
	Workload string `json:"workload"`
	Round    int    `json:"round"` // counted from 0
	numbers
}

// median holds the median of each number over all rounds.
type median struct {
	System   string `json:"system"`
	Workload string `json:"workload"`
	// Caveat says where the system's guarantees for this workload are weaker than
	// those of the others.
	Caveat string `json:"caveat,omitempty"`
	numbers
	// OursToTheirs is nil for Flotilla itself, and if Flotilla was not measured.
	OursToTheirs *ratios `json:"ours_to_theirs,omitempty"`
}

// label is the system's name, with the caveat if there is one.
func (m median) label() string {
	if m.Caveat == "" {
		return m.System
	}
	return m.System + " (" + m.Caveat + ")"
}

// ratios holds Flotilla's numbers divided by those of another system.
type ratios struct {
	OpsPerS     float64 `json:"ops_per_s"`
	P50ms       float64 `json:"p50_ms"`
	P99ms       float64 `json:"p99_ms"`
	ServerCPUus float64 `json:"server_cpu_us_per_op"`
}

type failure struct {
	System string `json:"system"`
	What   string `json:"what"`  // "start", "fill" or the name of a workload
	Round  int    `json:"round"` // counted from 0
	Error  string `json:"error"`
}

func newReport() *report {
	return &report{Date: time.Now().UTC().Truncate(time.Second), Host: thisHost(), Flags: flagsOf(flag.CommandLine)}
}

// checkInstalled reports whether the program that a system or workload needs is installed. If it is not, the report lists that
// system or workload as skipped.
func (r *report) checkInstalled(name, program string) bool {
	if program == "" {
		return true
	}
	if _, err := exec.LookPath(program); err == nil {
		return true
	}
	line := fmt.Sprintf("%s: %s is not installed", name, program)
	fmt.Fprintln(os.Stderr, "skipped", line)
	r.Skipped = append(r.Skipped, line)
	return false
}

func (r *report) addSystem(p peer, version string) {
	if !slices.ContainsFunc(r.Systems, func(s systemInfo) bool { return s.Name == p.name }) {
		r.Systems = append(r.Systems, systemInfo{Name: p.name, Version: version, Note: p.note})
	}
}

func (r *report) add(p peer, w workload, round int, n numbers) {
	fmt.Fprintf(os.Stderr, "round %d  %-15s %-42s %9.0f ops/s  p50 %7.2f ms  p99 %7.2f ms  failed %d\n",
		round+1, p.name, w.title, n.OpsPerS, n.P50ms, n.P99ms, n.Failed)
	r.Rounds = append(r.Rounds, measurement{System: p.name, Workload: w.name, Round: round, numbers: n})
}

func (r *report) fail(f failure) {
	fmt.Fprintf(os.Stderr, "round %d  %-15s %s FAILED: %s\n", f.Round+1, f.System, f.What, f.Error)
	r.Failures = append(r.Failures, f)
}

// finish computes the medians and prints them. If a file is named, it also writes the report there.
func (r *report) finish(file string) error {
	r.computeMedians()
	if err := r.print(os.Stdout); err != nil {
		return err
	}
	if file != "" {
		if err := r.save(file); err != nil {
			return err
		}
	}
	if n := len(r.Failures); n > 0 {
		return fmt.Errorf("%d measurements failed", n)
	}
	if len(r.Medians) == 0 {
		return errors.New("nothing was measured")
	}
	return nil
}

// computeMedians fills in Workloads and Medians, in the order of the variables workloads and peers.
func (r *report) computeMedians() {
	for _, w := range workloads {
		var medians []median
		for _, p := range peers {
			if rounds := r.roundsOf(p.name, w.name); len(rounds) > 0 {
				medians = append(medians, median{System: p.name, Workload: w.name, Caveat: p.caveats[w.kind], numbers: medianOf(rounds)})
			}
		}
		if len(medians) == 0 {
			continue
		}
		compareWithOurs(medians)
		r.Workloads = append(r.Workloads, workloadInfo{Name: w.name, Title: w.title})
		r.Medians = append(r.Medians, medians...)
	}
}

func (r *report) roundsOf(system, workload string) []numbers {
	var all []numbers
	for _, m := range r.Rounds {
		if m.System == system && m.Workload == workload {
			all = append(all, m.numbers)
		}
	}
	return all
}

// compareWithOurs fills in the ratios of one workload.
func compareWithOurs(medians []median) {
	i := slices.IndexFunc(medians, func(m median) bool { return m.System == ourSystem })
	if i < 0 {
		return
	}
	ourMedian := medians[i]
	for j, theirMedian := range medians {
		if j != i {
			medians[j].OursToTheirs = &ratios{
				OpsPerS:     ratio(ourMedian.OpsPerS, theirMedian.OpsPerS),
				P50ms:       ratio(ourMedian.P50ms, theirMedian.P50ms),
				P99ms:       ratio(ourMedian.P99ms, theirMedian.P99ms),
				ServerCPUus: ratio(ourMedian.ServerCPUus, theirMedian.ServerCPUus),
			}
		}
	}
}

// ratio returns ours divided by theirs. It returns 0 if theirs is 0, because JSON cannot represent infinity. That
// happens if a short run uses less CPU time than the kernel can measure.
func ratio(ours, theirs float64) float64 {
	if theirs == 0 {
		return 0
	}
	return ours / theirs
}

// medianOf takes the median of each number separately. It does not pick the round with the median throughput, because
// at a fixed rate all rounds have the same throughput. Failures are summed instead, so that none is hidden.
func medianOf(rounds []numbers) numbers {
	medianBy := func(number func(numbers) float64) float64 {
		values := make([]float64, len(rounds))
		for i, n := range rounds {
			values[i] = number(n)
		}
		return medianOfValues(values)
	}
	m := numbers{
		Ops:              int(medianBy(func(n numbers) float64 { return float64(n.Ops) })),
		OpsPerS:          medianBy(func(n numbers) float64 { return n.OpsPerS }),
		P50ms:            medianBy(func(n numbers) float64 { return n.P50ms }),
		P99ms:            medianBy(func(n numbers) float64 { return n.P99ms }),
		P999ms:           medianBy(func(n numbers) float64 { return n.P999ms }),
		MaxMs:            medianBy(func(n numbers) float64 { return n.MaxMs }),
		WorstP99ms:       medianBy(func(n numbers) float64 { return n.WorstP99ms }),
		ServerCPUus:      medianBy(func(n numbers) float64 { return n.ServerCPUus }),
		ServerCPUPercent: medianBy(func(n numbers) float64 { return n.ServerCPUPercent }),
		ClientCPUus:      medianBy(func(n numbers) float64 { return n.ClientCPUus }),
		ClientCPUPercent: medianBy(func(n numbers) float64 { return n.ClientCPUPercent }),
		ServerMemoryMB:   medianBy(func(n numbers) float64 { return n.ServerMemoryMB }),
	}
	for _, n := range rounds {
		m.Failed += n.Failed
	}
	return m
}

// medianOfValues returns the median. For an even count, that is the mean of the two
// middle values.
func medianOfValues(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func (r *report) save(file string) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(file, append(text, '\n'), 0o644)
}

func loadReport(file string) (*report, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	r := new(report)
	if err := json.Unmarshal(text, r); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if len(r.Medians) == 0 {
		return nil, errors.New(file + " holds no measurements")
	}
	return r, nil
}
