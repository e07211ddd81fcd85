package main

import (
	"fmt"
	"io"
	"text/tabwriter"
)

// print writes the medians with a block for each workload, followed by notes on
// the systems.
func (r *report) print(out io.Writer) error {
	fmt.Fprintf(out, "%s, %d cores, Linux %s, %s, GOMAXPROCS %d, %s\n", r.Host.CPU, r.Host.Cores, r.Host.Kernel, r.Host.Go, r.Host.GOMAXPROCS,
		r.Date.Format("2006-01-02"))
	fmt.Fprintf(out, "values of %s bytes; each number is the median of its rounds: %s of %s each; CPU in percent of one core; MB: the servers' memory in sum\n",
		r.Flags["value-size"], r.Flags["rounds"], r.Flags["duration"])
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	for _, w := range r.Workloads {
		fmt.Fprintf(t, "\n%s\n", w.Title)
		fmt.Fprintln(t, "system\tops/s\tp50 ms\tp99\tp99.9\tmax\tworst second's p99\t"+
			"server us/op\tCPU %\tMB\tclient us/op\tCPU %\tours to theirs: ops/s\tp99\tserver us/op\t")
		for _, m := range r.Medians {
			if m.Workload == w.Name {
				m.print(t)
			}
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	for _, s := range r.Systems {
		fmt.Fprintf(out, "%s %s: %s\n", s.Name, s.Version, s.Note)
	}
	r.printMissing(out)
	return nil
}

func (m median) print(out io.Writer) {
	fmt.Fprintf(out, "%s\t%.0f\t%.2f\t%.2f\t%s\t%.2f\t%s\t", m.label(), m.OpsPerS, m.P50ms, m.P99ms,
		formatOrDash("%.2f", m.P999ms), m.MaxMs, formatOrDash("%.2f", m.WorstP99ms))
	fmt.Fprintf(out, "%.1f\t%.0f\t%.0f\t%.1f\t%.0f\t",
		m.ServerCPUus, m.ServerCPUPercent, m.ServerMemoryMB, m.ClientCPUus, m.ClientCPUPercent)
	if ratios := m.OursToTheirs; ratios != nil {
		fmt.Fprintf(out, "%s\t%s\t%s\t\n", formatOrDash("%.2fx", ratios.OpsPerS), formatOrDash("%.2fx", ratios.P99ms), formatOrDash("%.2fx", ratios.ServerCPUus))
	} else {
		fmt.Fprint(out, "\t\t\t\n")
	}
}

// formatOrDash formats a number, or returns "-" for 0, which means not measured.
func formatOrDash(format string, number float64) string {
	if number == 0 {
		return "-"
	}
	return fmt.Sprintf(format, number)
}

// printMissing lists the failures and the skipped measurements.
func (r *report) printMissing(out io.Writer) {
	for _, m := range r.Rounds {
		if m.Failed > 0 {
			fmt.Fprintf(out, "%s, %s, round %d: %d requests failed\n", m.System, m.Workload, m.Round+1, m.Failed)
		}
	}
	for _, f := range r.Failures {
		fmt.Fprintf(out, "%s, %s, round %d: not measured: %s\n", f.System, f.What, f.Round+1, f.Error)
	}
	for _, s := range r.Skipped {
		fmt.Fprintf(out, "skipped %s\n", s)
	}
}
