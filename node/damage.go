package node

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// damageReports holds the records and counters that tell operators about damage.
type damageReports struct {
	findings                  *findings
	differences               *differences
	foundCount, repairedCount prometheus.Counter
}

// openDamage loads the reports about damage, and writes nothing. It must be called before the stores open, because they
// may find damage at once.
func (n *Node) openDamage() {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: "flotilla", Name: name, Help: help})
	}
	n.damage = damageReports{
		findings:      openFindings(n.options.DataDir, n.logger),
		differences:   openDifferences(n.options.DataDir),
		foundCount:    counter("damage_found_total", "How often a replica or a file on this node turned out to be damaged."),
		repairedCount: counter("damage_repaired_total", "How often a replica or a file on this node was repaired."),
	}
	n.metrics.registry.MustRegister(n.damage.foundCount, n.damage.repairedCount, newDamageCollector(n))
}

// replicaDamaged is the state store's callback when it has marked a replica as damaged. A replica that
// starts later finds the mark by itself.
func (n *Node) replicaDamaged(key raft.ReplicaKey) {
	host := n.host.Load() // Until there is a host, the store may still be opening.
	n.countDamage()
	n.recordDamagedReplica(key, host != nil && n.stores.states.Replica(key).Different())
	if host != nil {
		host.Damaged(key)
	}
}

// recordDamagedReplica adds to the journal of findings that a replica on this node was marked as damaged.
func (n *Node) recordDamagedReplica(key raft.ReplicaKey, isDifferent bool) {
	kind, problem := shardctrler.FindingDamaged, "has unreadable records"
	if isDifferent {
		kind = shardctrler.FindingDifferent
		problem = "differs from the majority"
	}
	n.damage.findings.add(finding{Kind: kind, Here: true, Group: key.Group, Text: fmt.Sprintf("its replica of group %d %s", key.Group, problem)})
}

// recordMissedFindings adds the events that the journal of findings lacks because the node crashed right after them:
// that a replica was marked as damaged, or that it was repaired.
func (n *Node) recordMissedFindings() {
	isUnrepaired := make(map[raft.GroupID]bool)
	for _, f := range n.damage.findings.after(0) {
		if f.Here {
			isUnrepaired[f.Group] = f.Kind != shardctrler.FindingRepaired
		}
	}
	for _, key := range n.stores.states.Damaged() {
		if !isUnrepaired[key.Group] {
			n.recordDamagedReplica(key, n.stores.states.Replica(key).Different())
		}
		delete(isUnrepaired, key.Group)
	}
	for _, key := range datadir.Replicas(n.stores.log) {
		if isUnrepaired[key.Group] {
			text := fmt.Sprintf("its replica of group %d is whole again", key.Group)
			n.damage.findings.add(finding{Kind: shardctrler.FindingRepaired, Here: true, Group: key.Group, Text: text})
		}
	}
}

// recordLogRepair records the damage that the log store skipped when it opened.
func (n *Node) recordLogRepair() {
	if path := n.stores.log.Mended(); path != "" {
		n.noteFileProblem(filecheck.Problem{Path: path, Cause: "a part of the log was unreadable at the start", Repaired: true}, true /* isNewDamage */)
	}
}

// replicaRepaired is the host's callback when a damaged replica has been repaired.
func (n *Node) replicaRepaired(r multiraft.Repair) {
	text := fmt.Sprintf("its replica of group %d is whole again after %v", r.Key.Group, r.Took.Round(time.Millisecond))
	if r.Snapshot {
		text += ", with a full copy from another replica"
	}
	n.damage.repairedCount.Inc()
	n.damage.findings.add(finding{Kind: shardctrler.FindingRepaired, Here: true, Group: r.Key.Group, Text: text})
}

// replicasDiffer is the host's callback when a comparison of the replicas of a group that this node leads has found a
// difference. If a majority of the replicas agree, the differing replica adds the finding itself, on its own node.
func (n *Node) replicasDiffer(group raft.GroupID, c multiraft.Comparison) {
	dispute := finding{Kind: shardctrler.FindingDifferent, Group: group,
		Text: fmt.Sprintf("its replicas differ, and no majority says which is right: run flotilla verify --group %d", group)}
	if slices.ContainsFunc(c.Replicas, isDisputed) && !n.damage.findings.addUnlessRecent(dispute) {
		return // The dispute is already known. It is not repaired, so the replicas themselves keep the evidence.
	}
	n.logger.Error("replicas differ", "group", group, "index", c.Index, "records_in", n.damage.differences.path)
	if err := n.damage.differences.save(group, c); err != nil {
		n.logger.Warn("could not keep the records that differ", "error", err)
	}
}

// noteFileProblem records that a problem of a file was found, repaired, or both.
func (n *Node) noteFileProblem(p filecheck.Problem, isNewDamage bool) {
	if isNewDamage {
		n.countDamage()
	}
	if isNewDamage || !p.Repaired {
		n.damage.findings.add(finding{Kind: shardctrler.FindingDamaged, Here: true, Text: p.Path + ": " + p.Cause})
	}
	if p.Repaired {
		n.damage.repairedCount.Inc()
		n.damage.findings.add(finding{Kind: shardctrler.FindingRepaired, Here: true, Text: p.Path + " is repaired"})
	}
}

// damageWarnings names the groups whose replicas on this node are damaged.
func (n *Node) damageWarnings() []string {
	var groups []uint64
	for _, key := range n.stores.states.Damaged() {
		groups = append(groups, uint64(key.Group))
	}
	if len(groups) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("it has damaged data that is not repaired yet (groups: %s)", shardctrler.IDsText(groups))}
}

// fileWarnings reports files that the node cannot repair.
func (n *Node) fileWarnings() []string {
	files := n.fileProblems()
	if len(files) == 0 {
		return nil
	}
	return []string{strings.ToValidUTF8(fmt.Sprintf("%s is damaged or unreadable (%s): if this lasts, add another node, and drain this one",
		files[0].Path, files[0].Cause), "?")}
}
