package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// healthCollector exports the cluster's health. Only the leader of the config group does
// so, because only it has the reports of all nodes.
type healthCollector struct {
	node                                      *Node
	concerns, problems, warnings              *prometheus.Desc
	failuresSurvived, shortOfCopies, lastCopy *prometheus.Desc
}

func newHealthCollector(n *Node) *healthCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("flotilla_"+name, help+" Only the leader of the config group exports it.", labels, nil)
	}
	return &healthCollector{
		node:             n,
		concerns:         desc("concerns", "Problems and warnings of this kind that flotilla status --check prints.", "kind"),
		problems:         desc("problems", "Problems that make flotilla status --check fail."),
		warnings:         desc("warnings", "Warnings that flotilla status --check prints."),
		failuresSurvived: desc("node_failures_survived", "How many more nodes may fail while each group keeps a majority of its replicas; negative if a group has lost it."),
		shortOfCopies:    desc("groups_short_of_copies", "Groups that survive fewer node failures than their number of replicas promises, or have no node for a missing replica."),
		lastCopy:         desc("groups_with_last_copy", "Those of flotilla_groups_short_of_copies that have only one copy left, or none."),
	}
}

// Describe implements prometheus.Collector.
func (c *healthCollector) Describe(descs chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{c.concerns, c.problems, c.warnings, c.failuresSurvived, c.shortOfCopies, c.lastCopy} {
		descs <- desc
	}
}

// Collect implements prometheus.Collector.
func (c *healthCollector) Collect(metrics chan<- prometheus.Metric) {
	status := c.node.ctrl.LastSeen()
	if status == nil {
		return
	}
	gauge := func(desc *prometheus.Desc, value int, labels ...string) {
		metrics <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), labels...)
	}
	health := report.Judge(status, time.Now())
	for _, kind := range concern.Kinds() {
		gauge(c.concerns, len(health.ConcernsOfKind(kind)), string(kind))
	}
	gauge(c.problems, len(health.Texts(report.Problem)))
	gauge(c.warnings, len(health.Texts(report.Warning)))

	shortOfCopies, lastCopy := health.Survival.ShortGroups, 0
	if len(status.Groups) < 2 {
		shortOfCopies = nil // There is no data yet.
	}
	for _, g := range shortOfCopies {
		if g.Copies <= 1 {
			lastCopy++
		}
	}
	gauge(c.failuresSurvived, health.Survival.Failures)
	gauge(c.shortOfCopies, len(shortOfCopies))
	gauge(c.lastCopy, lastCopy)
}
