package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// healthCollector exports the cluster's health. Only the leader of the config group does
// so, because only it has the reports of all nodes.
type healthCollector struct {
	status                                    func() *flotillav1.ClusterStatus
	concerns, problems, warnings, nodeSlow    *prometheus.Desc
	failuresSurvived, shortOfCopies, lastCopy *prometheus.Desc
}

// ExportHealth exports the cluster's health. status returns nil unless this node leads the config group.
func (m *Metrics) ExportHealth(status func() *flotillav1.ClusterStatus) {
	m.registry.MustRegister(newHealthCollector(status))
}

func newHealthCollector(status func() *flotillav1.ClusterStatus) *healthCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("flotilla_"+name, help+" Only the leader of the config group exports it.", labels, nil)
	}
	return &healthCollector{
		status:           status,
		concerns:         desc("concerns", "Problems and warnings of this kind that flotilla status --check prints.", "kind"),
		problems:         desc("problems", "Problems that make flotilla status --check fail."),
		warnings:         desc("warnings", "Warnings that flotilla status --check prints."),
		nodeSlow:         desc("node_slow", "1 if the planner has found this node slow, otherwise 0.", "node"),
		failuresSurvived: desc("node_failures_survived", "How many more nodes may fail while each group keeps a majority of its replicas; negative if a group has lost it."),
		shortOfCopies:    desc("groups_short_of_copies", "Groups that survive fewer node failures than their number of replicas promises, or have no node for a missing replica."),
		lastCopy:         desc("groups_with_last_copy", "Those of flotilla_groups_short_of_copies that have only one copy left, or none."),
	}
}

// Describe implements prometheus.Collector.
func (c *healthCollector) Describe(descs chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{c.concerns, c.problems, c.warnings, c.nodeSlow, c.failuresSurvived, c.shortOfCopies, c.lastCopy} {
		descs <- desc
	}
}

// Collect implements prometheus.Collector.
func (c *healthCollector) Collect(metrics chan<- prometheus.Metric) {
	status := c.status()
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
	slow := make(map[uint64]int)
	for _, item := range status.GetHealth().GetConcerns() {
		if concern.Kind(item.Kind) == concern.NodeSlow {
			slow[item.NodeId] = 1
		}
	}
	for _, n := range status.Nodes {
		gauge(c.nodeSlow, slow[n.GetNode().GetId()], strconv.FormatUint(n.GetNode().GetId(), 10))
	}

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
