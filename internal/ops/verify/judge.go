package verify

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// This file evaluates the checks of "flotilla verify". A check is repeated (is due) if it has missed a replica, or has found
// damage. The cluster repairs the damage, and a later check must show that it is gone.

var errNotRun = errors.New("it appeared at the end of the checks")

// damageKey names a replica, or a file of a node.
type damageKey struct {
	target
	path string
}

// judge records what a check has found, and decides what has to run again.
func (r *run) judge(c *check) {
	c.isDue = false
	c.missedNodes = nil
	c.newNodes = nil
	for _, v := range c.lastProgress.GetVerdicts() {
		if v.Kind == flotillav1.ReplicaVerdict_NOT_CHECKED && r.isNew(target{v.NodeId, v.Group}) {
			c.newNodes = append(c.newNodes, v.NodeId)
		}
	}
	for _, u := range r.uncheckedBy(c) {
		c.missedNodes = append(c.missedNodes, u.Node)
	}
	if len(c.missedNodes) > 0 {
		c.missCount += min(1+int(c.took/longAttempt), attemptsMax/2)
		c.isDue = c.missCount < attemptsMax
	}
	foundDamage := false
	for _, v := range c.lastProgress.GetVerdicts() {
		if v.Kind != flotillav1.ReplicaVerdict_EQUAL && v.Kind != flotillav1.ReplicaVerdict_NOT_CHECKED {
			foundDamage = true
			r.noteReplica(target{v.NodeId, v.Group}, strings.ToLower(v.Kind.String()))
		}
	}
	for _, f := range c.lastProgress.GetFiles() {
		foundDamage = true
		nodeFiles := target{node: c.node}
		r.damage[damageKey{nodeFiles, f.Path}] = &Damage{Subject: r.subject(nodeFiles), Kind: File, Path: f.Path, Cause: f.Cause, Repaired: f.Repaired}
		if !f.Repaired && c.findCount == 0 {
			c.isDue = true
		}
	}
	if foundDamage {
		c.findCount++
		c.isDue = c.isDue && c.findCount < damageFindsMax
	}
}

// isNew reports whether a replica was no voter before the latest checks. Such a replica may have no copy yet, and the group
// does not depend on it. A replica that is being repaired is not new, because a check must prove its repair.
func (r *run) isNew(replica target) bool {
	replicas := r.group(replica.group).GetReplicas()
	isVoter := slices.ContainsFunc(replicas, func(s *flotillav1.ReplicaStatus) bool { return s.NodeId == replica.node && s.Role != "learner" })
	return len(replicas) > 0 && !isVoter && r.damage[damageKey{target: replica}] == nil
}

// skipIfFutile reports whether a retry is pointless because all missed nodes are still down. The skipped attempt counts
// as a miss.
func (r *run) skipIfFutile(c *check) bool {
	// A node's count of replicas is -1 if the node did not respond to the latest status request.
	mayAnswer := func(id uint64) bool {
		if r.node(id).GetReplicas() >= 0 {
			return true
		}
		return c.node == 0 && !r.hasReplica(id, c.group)
	}
	if len(c.missedNodes) == 0 || slices.ContainsFunc(c.missedNodes, mayAnswer) {
		return false
	}
	c.missCount++
	c.isDue = c.missCount < attemptsMax
	return true
}

// noteReplica records a damaged replica, and asks for the checks that can prove its repair.
func (r *run) noteReplica(replica target, kind string) {
	if d := r.damage[damageKey{target: replica}]; d == nil {
		r.damage[damageKey{target: replica}] = &Damage{Subject: r.subject(replica), Kind: kind}
	} else if d.Kind == Disputed {
		d.Kind = kind
	}
	for _, t := range []target{replica, {group: replica.group}} {
		c := r.checkOf(t)
		c.missedNodes = nil
		c.isDue = c.findCount < damageFindsMax && c.missCount < attemptsMax
	}
}

// noteKnownDamage records the damage that the cluster knows already, or has found by itself meanwhile.
func (r *run) noteKnownDamage() {
	for _, d := range r.status.Verification.GetDamaged() {
		replica := target{d.NodeId, d.Group}
		switch {
		case !r.coversReplica(d.NodeId, d.Group) || r.damage[damageKey{target: replica}] != nil:
		case d.Different:
			r.noteReplica(replica, Different)
		default:
			r.noteReplica(replica, Unreadable)
		}
	}
}

// uncheckedBy returns what the latest attempt of a check could not check.
func (r *run) uncheckedBy(c *check) (unchecked []Unchecked) {
	if c.err != nil {
		return []Unchecked{{r.subject(c.target), status.Convert(c.err).Message()}}
	}
	for _, v := range c.lastProgress.GetVerdicts() {
		isWanted := (r.Node == 0 || r.Node == v.NodeId) && !slices.Contains(c.newNodes, v.NodeId)
		if v.Kind == flotillav1.ReplicaVerdict_NOT_CHECKED && isWanted {
			unchecked = append(unchecked, Unchecked{r.subject(target{v.NodeId, v.Group}), v.Reason})
		}
	}
	return unchecked
}

// isRepaired reports whether the checks that followed a finding show that the damage is gone. A replica that has left
// its group counts as repaired, because it was replaced.
func (r *run) isRepaired(key damageKey) bool {
	if key.path != "" {
		c := r.checks[target{key.node, r.Group}]
		return c != nil && c.err == nil && !slices.ContainsFunc(c.lastProgress.Files, func(f *flotillav1.FileProblem) bool { return f.Path == key.path })
	}
	if !r.hasReplica(key.node, key.group) {
		return true
	}
	fileCheck, comparison := r.checks[key.target], r.checks[target{group: key.group}]
	if fileCheck == nil || fileCheck.isDue || fileCheck.err != nil || len(fileCheck.lastProgress.Verdicts) > 0 || comparison == nil || comparison.err != nil {
		return false
	}
	isEqual := func(v *flotillav1.ReplicaVerdict) bool {
		return v.NodeId == key.node && v.Kind == flotillav1.ReplicaVerdict_EQUAL
	}
	isMarked := func(d *flotillav1.DamagedReplica) bool { return key.target == target{d.NodeId, d.Group} }
	return slices.ContainsFunc(comparison.lastProgress.Verdicts, isEqual) && !slices.ContainsFunc(r.status.Verification.GetDamaged(), isMarked)
}

func (r *run) result() *Result {
	result := &Result{Damage: []Damage{}, NotChecked: []Unchecked{}, Skipped: []Skipped{}, Broken: []report.BrokenKey{}}
	result.Lost = slices.DeleteFunc(report.Losses(r.status), func(l report.Loss) bool { return !r.covers(l.Group) })
	for _, c := range r.sortedChecks() {
		result.NotChecked = append(result.NotChecked, r.uncheckedBy(c)...)
		for _, node := range c.newNodes {
			result.Skipped = append(result.Skipped, Skipped{r.subject(target{node, c.group})})
		}
		switch {
		case c.err != nil:
		case c.node == 0:
			result.Groups++
			result.Broken = append(result.Broken, report.ConvertAll(c.lastProgress.BrokenKeys, report.BrokenKeyOf)...)
			result.ComparedBytes += c.lastProgress.BytesDone
		case c.group == r.Group:
			result.Nodes++
			result.FileBytes += c.lastProgress.BytesDone
		}
	}
	result.IsIntact = len(result.NotChecked) == 0 && len(result.Lost) == 0 && len(result.Broken) == 0
	for key, d := range r.damage {
		d.Repaired = d.Repaired || r.isRepaired(key)
		result.IsIntact = result.IsIntact && d.Repaired
		result.Damage = append(result.Damage, *d)
	}
	slices.SortFunc(result.Damage, func(a, b Damage) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Path, b.Path))
	})
	result.OK = result.IsIntact && len(result.Damage) == 0
	return result
}
