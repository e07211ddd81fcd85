package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/raft"
)

// Damage has the sources of the metrics about damage.
type Damage struct {
	Findings *findings.Reporter
	Files    *filecheck.Checker
	// Replicas lists the replicas that are damaged now.
	Replicas func() []raft.ReplicaKey
	// Status returns the cluster's status, or nil unless this node leads the config group.
	Status func() *flotillav1.ClusterStatus
}

// ExportDamage exports what the checks for damage have found.
func (m *Metrics) ExportDamage(d Damage) {
	m.counterFunc("damage_found_total", "How often a replica or a file on this node turned out to be damaged.",
		func() uint64 { found, _ := d.Findings.Counts(); return found })
	m.counterFunc("damage_repaired_total", "How often a replica or a file on this node was repaired.",
		func() uint64 { _, repaired := d.Findings.Counts(); return repaired })
	m.registry.MustRegister(newDamageCollector(d))
}

// damageCollector exports the state of the checks for damage.
type damageCollector struct {
	sources                                 Damage
	replicas, files, differed, filesChecked *prometheus.Desc
	verified, overdue, lost                 *prometheus.Desc
}

func newDamageCollector(d Damage) *damageCollector {
	desc := func(name, help string) *prometheus.Desc { return prometheus.NewDesc("flotilla_"+name, help, nil, nil) }
	const byLeader = " Only the leader of the config group exports it."
	return &damageCollector{
		sources:      d,
		replicas:     desc("replicas_damaged", "Replicas on this node that are damaged and not repaired yet."),
		files:        desc("files_damaged", "Files on this node that are damaged or unreadable, and that the node could not repair."),
		differed:     desc("replicas_differed", "1 if this node has found replicas that differ, for 30 days or until the file with their records is removed."),
		filesChecked: desc("files_checked_timestamp_seconds", "When the last complete check of this node's files began; 0 if there was none."),
		verified:     desc("verified_timestamp_seconds", "The time since which all files were read and all replicas compared; 0 if there is none."+byLeader),
		overdue:      desc("verification_overdue", "1 if something has not been verified for three periods of verify-every."+byLeader),
		lost:         desc("groups_beyond_repair", "Groups with damage that the cluster cannot repair."+byLeader),
	}
}

// Describe implements prometheus.Collector.
func (c *damageCollector) Describe(descs chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{c.replicas, c.files, c.differed, c.filesChecked, c.verified, c.overdue, c.lost} {
		descs <- desc
	}
}

// Collect implements prometheus.Collector.
func (c *damageCollector) Collect(metrics chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value float64) {
		metrics <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value)
	}
	d := c.sources
	gauge(c.replicas, float64(len(d.Replicas())))
	gauge(c.files, float64(len(d.Files.Problems())))
	gauge(c.differed, float64(len(d.Findings.DifferenceWarnings())))
	gauge(c.filesChecked, float64(max(0, d.Files.LastPass().Began.Unix())))
	v := d.Status().GetVerification()
	if v == nil || v.Partial {
		return
	}
	overdueValue, lostGroups := 0.0, make(map[uint64]bool)
	if v.Overdue {
		overdueValue = 1
	}
	for _, loss := range v.Losses {
		lostGroups[loss.Group] = true
	}
	for _, broken := range v.Broken {
		lostGroups[broken.Group] = true
	}
	gauge(c.verified, float64(v.VerifiedMs/1000))
	gauge(c.overdue, overdueValue)
	gauge(c.lost, float64(len(lostGroups)))
}
