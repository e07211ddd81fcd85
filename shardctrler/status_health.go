package shardctrler

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// addOwnHealth adds what this node knows about its health and that of the cluster.
func (c *Controller) addOwnHealth(r *flotillav1.NodeReport) {
	if c.options.Concerns != nil {
		r.Concerns = c.options.Concerns()
	}
	for _, item := range r.Concerns {
		r.Warnings = append(r.Warnings, item.Text)
	}
	if c.options.Vitals != nil {
		r.Vitals = c.options.Vitals()
	}
	if c.options.Pacer != nil {
		stats := c.options.Pacer.Stats()
		r.BackgroundLimit, r.BackgroundSlowed = int64(stats.MovesLimit), stats.IsSlowed
	}
	r.RateLimited = c.options.IsRateLimited != nil && c.options.IsRateLimited()
	if r.Vitals != nil {
		r.Vitals.UptimeMs = r.UptimeMs
	}
	lead, leads := c.currentLeadership()
	c.mu.Lock()
	defer c.mu.Unlock()
	r.Oversight = c.applicants.addTo(c.oversight, time.Now())
	isOfCurrentTerm := leads && lead.term == c.progress.term
	if isOfCurrentTerm || time.Since(c.progress.measuredAt) < progressRetention {
		r.Progress = c.progress.last
	}
}

// addHealth adds the concerns and the progress that the nodes report to a status. The field Groups of the status must
// already be set.
func addHealth(s *flotillav1.ClusterStatus, m *shardmap.Map, reports []nodeResponse) {
	s.Health = new(flotillav1.HealthFacts)
	for _, r := range reports {
		for _, c := range r.report.GetConcerns() {
			s.Health.Concerns = append(s.Health.Concerns, &flotillav1.Concern{Kind: c.Kind, Problem: c.Problem,
				NodeId: uint64(r.node), Text: fromNode(m, r.node, c.Text)})
		}
		if !isLeaderOf(r.node, s.Groups, uint64(raft.ConfigGroup)) {
			s.Progress = cmp.Or(s.Progress, r.report.GetProgress())
			continue
		}
		s.Progress = cmp.Or(r.report.GetProgress(), s.Progress)
		s.Health.DrainedNodes = r.report.GetOversight().GetDrainedNodes()
		s.Health.ZonesArriving = r.report.GetOversight().GetZonesArriving()
		s.Health.Concerns = slices.Concat(s.Health.Concerns, concernsOfPlanner(r.report), r.report.GetOversight().GetConcerns())
	}
}
