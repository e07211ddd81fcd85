//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// probeEvery is how often a probe of each group begins, whether or not the earlier ones have ended.
	probeEvery = 200 * time.Millisecond
	// statusEvery is how often the cluster's status is read.
	statusEvery = 2 * time.Second
)

// nodeInTurn returns one of the present nodes, and a different one for each turn.
func (u *unattended) nodeInTurn(turn int) int {
	present := u.script.nodesAt(u.recording.now())
	return present[turn%len(present)]
}

// probeGroups records in which seconds each group serves, until ctx ends.
func (u *unattended) probeGroups(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	for turn := 0; ctx.Err() == nil; turn++ {
		for _, group := range u.recording.groups {
			probes.Go(func() {
				opCtx, cancel := context.WithTimeout(ctx, opTimeout)
				defer cancel()
				if u.serves(opCtx, group, turn) {
					u.recording.update(func(s *second) { s.served[group] = true })
				}
			})
			sleep(ctx, probeEvery/time.Duration(len(u.recording.groups)))
		}
	}
}

// serves reports whether a data group completes a write and a linearizable read in one of its shards. The config group
// only has to complete a linearizable read, because a write to it would be an operator's command.
func (u *unattended) serves(ctx context.Context, group uint64, turn int) bool {
	if group == uint64(raft.ConfigGroup) {
		_, err := u.cluster.ClusterClient(u.nodeInTurn(turn)).GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: true})
		return err == nil
	}
	var keys []string
	for shard, owner := range u.prober.Map().Shards {
		if uint64(owner.Group) == group {
			keys = append(keys, u.probes[shard])
		}
	}
	if len(keys) == 0 {
		return true // No client needs this group.
	}
	key := keys[turn%len(keys)]
	_, err := u.prober.Put(ctx, key, decimal(int64(turn)))
	if err == nil {
		_, err = u.prober.Get(ctx, key)
	}
	return err == nil
}

// followStatus records the number of damaged replicas until ctx ends. It logs each change of the cluster's layout.
func (u *unattended) followStatus(ctx context.Context) {
	lastLayout := ""
	for turn := 0; sleep(ctx, statusEvery); turn++ {
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		s, err := u.cluster.ClusterClient(u.nodeInTurn(turn)).GetStatus(opCtx, new(flotillav1.GetStatusRequest))
		cancel()
		if err != nil || s.Verification.GetPartial() {
			continue
		}
		u.damagedReplicas.Store(int64(len(s.Verification.GetDamaged())))
		if layout := layoutOf(s); layout != lastLayout {
			u.logEvent("layout", "", layout)
			lastLayout = layout
		}
	}
}

// layoutOf lists the nodes of each group, and the nodes on probation. A + marks a learner, and a ! a damaged replica.
func layoutOf(s *flotillav1.ClusterStatus) (layout string) {
	names, onProbation := make(map[uint64]string), []string(nil)
	for _, n := range s.Nodes {
		names[n.Node.Id] = n.Node.Name
		if n.Node.OnProbation {
			onProbation = append(onProbation, n.Node.Name)
		}
	}
	for _, g := range s.Groups {
		var members []string
		for _, r := range g.Replicas {
			name := names[r.NodeId]
			if r.Role == "learner" {
				name += "+"
			}
			if r.Damaged {
				name += "!"
			}
			members = append(members, name)
		}
		slices.Sort(members)
		layout += fmt.Sprintf("%d%v ", g.Id, members)
	}
	return layout + fmt.Sprint("probation", onProbation)
}

// sample records the memory of the nodes and the load of the machine. It reports each node that has exceeded its memory.
func (u *unattended) sample() {
	var largest int64
	for _, i := range u.cluster.RunningNodes() {
		current, peak := u.cluster.lastRun(i).Resident()
		if peak > max(nodeMemoryBytes, u.peakBytes) {
			u.problem("%s has used %d MiB of memory; the limit is %d", u.cluster.Nodes[i].Name, peak>>20, nodeMemoryBytes>>20)
		}
		largest, u.peakBytes = max(largest, current), max(u.peakBytes, peak)
	}
	now, cpuWait := u.recording.now(), cpuWaitTotal()
	pressure := float64(cpuWait-u.lastCPUWait) / float64(now-u.lastSampleAt)
	u.recording.updateSpan(u.lastSampleAt, now, func(s *second, overlap time.Duration) {
		s.residentBytes = max(s.residentBytes, largest)
		s.cpuPressure += pressure * overlap.Seconds()
		s.damagedReplicas = max(s.damagedReplicas, int(u.damagedReplicas.Load()))
	})
	u.lastSampleAt, u.lastCPUWait = now, cpuWait
}
