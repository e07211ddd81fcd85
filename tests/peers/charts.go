package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/tests/internal/svg"
)

// chart describes one SVG file. It has a panel for each workload, with a bar
// for each system.
type chart struct {
	file  string
	title string
	unit  string
	// workloads is a comma-separated list of name patterns.
	workloads   string
	logarithmic bool
	bar         func(n numbers) bar
}

// bar spans a range of values. On a linear axis it starts at 0.
type bar struct {
	from, to float64
	label    string
}

var charts = []chart{
	{file: "throughput.svg", title: "Throughput", unit: "operations a second", workloads: "put-1,put-64,put-256,get-*", bar: throughput},
	{file: "latency.svg", title: "Latency: a bar goes from p50 to p99", unit: "milliseconds, logarithmic", workloads: "put-*,get-*",
		logarithmic: true, bar: latency},
	{file: "cpu.svg", title: "CPU time of all servers for an operation", unit: "microseconds", workloads: "put-64,put-256,get-*,resp-set,resp-get", bar: serverCPU},
	{file: "resp.svg", title: "Throughput over the Redis protocol", unit: "operations a second", workloads: "resp-*", bar: throughput},
}

func throughput(n numbers) bar { return bar{to: n.OpsPerS, label: svg.FormatShort(n.OpsPerS)} }

func serverCPU(n numbers) bar { return bar{to: n.ServerCPUus, label: svg.FormatShort(n.ServerCPUus)} }

func latency(n numbers) bar {
	return bar{from: n.P50ms, to: n.P99ms, label: svg.FormatShort(n.P50ms) + " / " + svg.FormatShort(n.P99ms)}
}

// runCharts draws the charts for which there are measurements.
func runCharts(args []string) error {
	flags := flag.NewFlagSet("charts", flag.ContinueOnError)
	file := flags.String("json", "", "the `FILE` that a run has written")
	out := flags.String("out", "charts", "the folder for the charts")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *file == "" {
		return errors.New("charts: -json is missing")
	}
	r, err := loadReport(*file)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(*out, 0o755); err != nil {
		return err
	}
	for _, c := range charts {
		panels := c.panels(r)
		if len(panels) == 0 {
			continue
		}
		name := filepath.Join(*out, c.file)
		if err := os.WriteFile(name, draw(c.title, r.origin(), panels), 0o644); err != nil {
			return err
		}
		fmt.Println(name)
	}
	return nil
}

// origin describes the machine and the settings of the measurement.
func (r *report) origin() string {
	return fmt.Sprintf("%s, %d cores, Linux %s. Values of %s bytes, medians of %s rounds, %s.", r.Host.CPU, r.Host.Cores, r.Host.Kernel,
		r.Flags["value-size"], r.Flags["rounds"], r.Date.Format("2006-01-02"))
}

// panels returns a panel for each workload that is in both the chart and the
// report.
func (c chart) panels(r *report) []panel {
	var all []panel
	for _, w := range r.Workloads {
		if !slices.ContainsFunc(strings.Split(c.workloads, ","), func(pattern string) bool {
			match, _ := path.Match(pattern, w.Name)
			return match
		}) {
			continue
		}
		p := panel{title: w.Title, unit: c.unit}
		for _, m := range r.Medians {
			if m.Workload == w.Name {
				p.rows = append(p.rows, row{name: m.label(), class: m.class(), bar: c.bar(m.numbers)})
			}
		}
		p.axis = c.axis(p.rows)
		all = append(all, p)
	}
	return all
}

func (c chart) axis(rows []row) svg.Axis {
	lowest, highest := rows[0].from, rows[0].to
	for _, r := range rows {
		lowest, highest = min(lowest, r.from), max(highest, r.to)
	}
	if c.logarithmic {
		return svg.LogAxis(lowest, highest)
	}
	return svg.LinearAxis(highest)
}

// class returns the CSS class of a bar. Flotilla's bar is highlighted, and a
// bar with a caveat is only outlined.
func (m median) class() string {
	switch {
	case m.System == ourSystem:
		return "ours"
	case m.Caveat != "":
		return "caveat"
	}
	return "theirs"
}
