package report

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file contains the checks of Judge that concern nodes, requests and backups.

// The alert rules in deploy/prometheus use the same thresholds. Package tests/alerts checks that they agree.
const (
	certificateNotice = 14 * 24 * time.Hour
	backupAgeMax      = 26 * time.Hour
	archiveLateMax    = 3 * time.Minute
	// badShareMax is the tolerated fraction of failed requests, and also that of slow requests.
	badShareMax = 0.01
	// failuresPerSecondMax is tolerated too. On a nearly idle cluster, a single retried attempt would exceed the share.
	failuresPerSecondMax  = 0.1
	busyPerSecondMax      = 1
	refusalsPerSecondMax  = 0.1
	reservedMemoryPartMax = 0.2
)

// gracePeriod is how long a normal, temporary state may last without a concern. Examples are a node that is joining,
// a drained node that awaits its removal, and requests that wait for memory.
const gracePeriod = time.Minute

// checkIsolation points out that the queried node may itself be partitioned from the others. Otherwise an operator
// might recover groups that are healthy.
func (j *judge) checkIsolation() {
	down := 0
	for _, n := range j.nodes {
		if !IsServing(n) {
			down++
		}
	}
	if 2*down > len(j.nodes) && !j.hasLeader[uint64(raft.ConfigGroup)] {
		j.add(Problem, concern.NoQuorum, "most nodes do not answer this one. Ask another node too: perhaps only this one is cut off from them")
	}
}

func (j *judge) checkNodesDown() {
	for _, n := range j.status.GetNodes() {
		id := n.Node.GetId()
		var c *Concern
		switch {
		case n.Node.GetState() != "down":
			continue
		case j.hasVoter[id] || !slices.Contains(j.status.Health.GetDrainedNodes(), id):
			c = j.add(Problem, concern.NodeDown, "node %d (%s, %s) is down", id, n.Node.Name, n.Node.Addr)
			if end := MaintenanceEnd(n); end != "" {
				c.Text += ", and in maintenance until " + end
			}
			c.Text += stopCauseText(n.StopCause)
			c.Command = "flotilla explain node " + nameOrID(n.Node)
		case n.DownSinceMs == 0 || j.now.Sub(time.UnixMilli(n.DownSinceMs)) < gracePeriod:
			continue
		default:
			c = j.add(Warning, concern.NodeDown, "%s is drained and has stopped: remove it, or start it again", j.name(id))
			c.Command = "flotilla node remove " + nameOrID(n.Node)
		}
		c.Node = id
	}
}

// stopCauseText returns a sentence to append, which says why a node has stopped by itself. It returns "" if that is unknown.
func stopCauseText(cause flotillav1.StopCause) string {
	switch cause {
	case flotillav1.StopCause_STOP_CAUSE_DIVERGED:
		return ". It has stopped because it has another history than its leader: keep its data directory, and follow docs/runbooks/diverged.md"
	case flotillav1.StopCause_STOP_CAUSE_DISK:
		return ". It has stopped because of a disk error: see its log, and docs/runbooks/troubleshooting.md"
	case flotillav1.StopCause_STOP_CAUSE_OLD_RELEASE:
		return ". It has stopped because its data needs a newer release: upgrade it"
	}
	return ""
}

// nameOrID returns a node's name for use in a command, or its ID if a shell might interpret the name.
func nameOrID(n *flotillav1.Node) string {
	if strings.Trim(n.Name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-") != "" {
		return fmt.Sprint(n.Id)
	}
	return n.Name
}

// checkReadiness reports the nodes that respond, but are starting, stopping or stuck.
func (j *judge) checkReadiness() {
	if w := waits.First(waits.OfCluster(j.status), flotillav1.Wait_MORE_NODES); w != nil {
		j.add(Problem, concern.NotReady, "waiting for: %s", w.Text)
		// All nodes wait for the same thing, so one line is enough.
		return
	}
	for _, n := range j.status.GetNodes() {
		id := n.Node.GetId()
		joiningOrLeaving := !j.hasVoter[id] && (n.Node.GetState() == "draining" || milliseconds(n.Vitals.GetUptimeMs()) < gracePeriod)
		if reason := j.notReady[id]; reason != "" && !joiningOrLeaving {
			j.add(Problem, concern.NotReady, "%s is not ready, and waits for: %s", j.name(id), reason).Node = id
		}
	}
}

// diskFreeMin is the fraction of a disk below which its free space gets a warning. It is less than what the planner
// leaves free (see diskFillMax), so a disk that the planner has filled gets none.
const diskFreeMin = 0.1

// isNearlyFull reports whether a node's disk deserves a warning. On a small disk, the reserve decides.
func isNearlyFull(n *flotillav1.NodeStatus) bool {
	return n.DiskTotal > 0 && float64(n.DiskFree) < max(diskFreeMin*float64(n.DiskTotal), 2*float64(n.DiskReserve))
}

func isBelowReserve(n *flotillav1.NodeStatus) bool {
	return n.DiskTotal > 0 && n.DiskFree < n.DiskReserve
}

// checkRevocations warns of the nodes that accept a certificate which another node knows to be revoked.
func (j *judge) checkRevocations() {
	var strictest *flotillav1.NodeStatus
	for _, n := range j.status.GetNodes() {
		if n.Vitals.GetRevokedCertificates() > strictest.GetVitals().GetRevokedCertificates() {
			strictest = n
		}
	}
	var others []string
	for _, n := range j.status.GetNodes() {
		if n.Vitals != nil && n.Vitals.RevokedDigest != strictest.GetVitals().GetRevokedDigest() {
			others = append(others, n.Node.GetName())
		}
	}
	if len(others) > 0 {
		j.add(Warning, concern.Other, "certificates that are revoked at %s still work at %s: put the same revocation lists into --tls-ca on all nodes",
			strictest.GetNode().GetName(), joinNames(others))
	}
}

// checkVitals evaluates a node's own measurements.
func (j *judge) checkVitals(n *flotillav1.NodeStatus) {
	add := func(level Level, kind concern.Kind, format string, args ...any) {
		j.add(level, kind, "%s: %s", nameOf(n.Node), fmt.Sprintf(format, args...)).Node = n.Node.GetId()
	}
	v, recent := n.Vitals, n.Vitals.GetRecent()
	switch expires := v.GetCertificateExpiresMs(); {
	case expires == 0:
	case expires <= j.now.UnixMilli():
		add(Problem, concern.CannotRestart, "its TLS certificate or CA expired at %s, so it can neither restart nor connect: replace the files", timeText(expires))
	case expires < j.now.Add(certificateNotice).UnixMilli():
		add(Warning, concern.CertificateExpires, "its TLS certificate or CA expires at %s: replace the files, which needs no restart", timeText(expires))
	}
	if isNearlyFull(n) && !isBelowReserve(n) { // Below the reserve, the node warns by itself.
		add(Warning, concern.DiskSpaceLow, "only %s are free on its disk of %s, and it takes no new data below %s",
			bytesize.Text(n.DiskFree), bytesize.Text(n.DiskTotal), bytesize.Text(n.DiskReserve))
	}
	if recent.GetSpaceRefusals() > 0 {
		add(Warning, concern.WritesRefused, "it has refused writes for lack of disk space in the last %s", RoughDuration(concern.LongPeriod))
	}
	if 2*recent.GetSlowSyncs() > recent.GetSyncs() {
		add(Warning, concern.DiskSlow, "most syncs of its disk have taken more than %v in the last %s", concern.SlowSync, RoughDuration(concern.LongPeriod))
	}
	if float64(recent.GetBusyRefusals()) > busyPerSecondMax*concern.LongPeriod.Seconds() {
		add(Warning, concern.Overloaded, "it has refused requests as busy in the last %s: see flotilla top", RoughDuration(concern.LongPeriod))
	}
	if isShortOfMemory(v) {
		add(Warning, concern.MemoryShort, "it has too little memory for its clients: see flotilla top --sort memory")
	}
	if recent.GetConnectionRefusals() > 0 {
		add(Warning, concern.ConnectionsRefused, "it has had too many connections in the last %s: raise ulimit -n, or close idle ones", RoughDuration(concern.ShortPeriod))
	}
	if recent.GetStandstills() > 0 {
		add(Warning, concern.Standstill, "a part of it was stuck in the last %s: see its log", RoughDuration(concern.StandstillPeriod))
	}
	if recent.GetDamageFindings() > 0 {
		add(Warning, concern.DamageFound, "it has found damaged data in the last %s: check its disk", RoughDuration(concern.DamagePeriod))
	}
}

func isShortOfMemory(v *flotillav1.Vitals) bool {
	return milliseconds(v.GetMemoryWaitMs()) >= gracePeriod ||
		float64(v.GetRecent().GetMemoryRefusals()) > refusalsPerSecondMax*concern.ShortPeriod.Seconds() ||
		float64(v.GetMemoryReservedBytes()) > reservedMemoryPartMax*float64(v.GetMemoryLimitBytes())
}

// checkRequests warns if too many requests have failed or were slow. These are never problems: the counts stay high for
// minutes after their cause has ended, and a problem would delay a rolling restart.
func (j *judge) checkRequests() {
	var requests, failed, readsAndWrites, slow float64
	for _, n := range j.status.GetNodes() {
		recent := n.Vitals.GetRecent()
		requests += float64(recent.GetRequests())
		failed += float64(recent.GetFailedRequests())
		readsAndWrites += float64(recent.GetReadsAndWrites())
		slow += float64(recent.GetSlowReadsAndWrites())
	}
	if failed > max(badShareMax*requests, failuresPerSecondMax*concern.ShortPeriod.Seconds()) {
		j.add(Warning, concern.RequestsFail, "%.0f %% of the requests have failed in the last %s, including attempts that clients retried",
			100*failed/max(failed, requests), RoughDuration(concern.ShortPeriod)).Command = "flotilla slow"
	}
	if slow > badShareMax*readsAndWrites {
		j.add(Warning, concern.RequestsSlow, "%.0f %% of the reads and writes have taken more than %v in the last %s",
			100*slow/max(slow, readsAndWrites), concern.SlowRequest, RoughDuration(concern.LongPeriod)).Command = "flotilla slow"
	}
}

// LastBackup returns the time of the last complete backup in Unix milliseconds, or 0. It takes the maximum, because
// groups that were created since then report no backup.
func LastBackup(s *flotillav1.ClusterStatus) (last int64) {
	for _, g := range s.GetGroups() {
		last = max(last, g.BackedUp)
	}
	return last
}

// checkBackups reports backups, archives, standbys and imports that are behind.
func (j *judge) checkBackups() {
	if last := LastBackup(j.status); last > 0 && j.now.Sub(time.UnixMilli(last)) > backupAgeMax {
		j.add(Warning, concern.BackupOld, "the last complete backup is %s old", RoughDuration(j.now.Sub(time.UnixMilli(last))))
	}
	// Use the smallest delay of each archive, because a node that was down may have missed recent progress.
	overdueMs := make(map[string]int64)
	for _, n := range j.status.GetNodes() {
		for location, ms := range n.Vitals.GetArchivesOverdueMs() {
			if smallestMs, known := overdueMs[location]; !known || ms < smallestMs {
				overdueMs[location] = ms
			}
		}
	}
	for _, location := range slices.Sorted(maps.Keys(overdueMs)) {
		if delay := milliseconds(overdueMs[location]); delay > archiveLateMax {
			j.add(Warning, concern.ArchiveLate, "the archive at %s is %s late: see the output of flotilla backup archive", Printable(location), RoughDuration(delay))
		}
	}
	if closed, _ := ClosedStateOfCluster(j.status, j.now); closed.Warning() != "" {
		j.add(Warning, concern.SourceLag, "%s", closed.Warning())
	}
}
