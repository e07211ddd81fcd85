package shardctrler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/verifier"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Checker looks for damage in the data of this node.
type Checker interface {
	// CheckFiles reads the files of a group's replica, or all files if the group is 0. It calls progress from one
	// goroutine at a time.
	CheckFiles(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (*flotillav1.CheckProgress, error)
	// CompareRange compares the replicas of a group that this node leads, over one key range of limited size.
	CompareRange(ctx context.Context, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error)
	// Checks returns the state of this node's checks. It is called for each node report, so it must not wait for the
	// disk.
	Checks() *flotillav1.NodeChecks
	// NoteLoss reports data that cannot be repaired. It is called repeatedly at the leader of the config group, as long
	// as a group cannot be repaired.
	NoteLoss(*flotillav1.Loss)
}

// The kinds of findings; see [Controller.RecordFindings].
const (
	FindingDamaged   = topology.FindingDamaged
	FindingDifferent = topology.FindingDifferent
	FindingRepaired  = topology.FindingRepaired
	FindingLost      = topology.FindingLost
)

// progressEvery is the shortest time between two messages about the progress of a check of files.
const progressEvery = 200 * time.Millisecond

// rangeTimeout bounds the comparison of one key range at one node.
const rangeTimeout = time.Minute

type progressStream = grpc.ServerStreamingServer[flotillav1.CheckProgress]

// verifierService implements the Verifier service.
type verifierService struct {
	flotillav1.UnimplementedVerifierServer
	c *Controller
}

// Verifier returns the service that looks for damage. It needs Options.Checker.
func (c *Controller) Verifier() flotillav1.VerifierServer { return verifierService{c: c} }

// mapForChecks returns the shard map, or the reason why this node cannot check anything.
func (c *Controller) mapForChecks() (*shardmap.Map, error) {
	m, err := c.currentMap()
	switch {
	case err != nil:
		return nil, toStatus(err)
	case m.Level < protocol.Serving:
		return nil, errBelowServing
	case c.options.Checker == nil:
		return nil, status.Error(codes.Unimplemented, "this node cannot check its data")
	}
	return m, nil
}

func (v verifierService) CheckFiles(r *flotillav1.CheckFilesRequest, stream progressStream) error {
	m, err := v.c.mapForChecks()
	if err != nil {
		return err
	}
	node := raft.NodeID(r.NodeId)
	if _, exists := m.Node(node); !exists {
		return status.Errorf(codes.NotFound, "there is no node %d", node)
	}
	if node != v.c.self() {
		return v.checkFilesElsewhere(r, stream)
	}
	// A caller that stops reading must not hold up the check, so another goroutine sends the progress.
	updates, senderDone := make(chan *flotillav1.CheckProgress, 1), make(chan struct{})
	go func() {
		defer close(senderDone)
		for p := range updates {
			_ = stream.Send(p) // A broken stream ends its context.
		}
	}()
	var lastUpdateAt time.Time
	result, err := v.c.options.Checker.CheckFiles(stream.Context(), raft.GroupID(r.Group), func(done, total int64) {
		if time.Since(lastUpdateAt) >= progressEvery && len(updates) == 0 {
			lastUpdateAt = time.Now()
			updates <- &flotillav1.CheckProgress{BytesDone: done, BytesTotal: total}
		}
	})
	close(updates)
	<-senderDone
	if err != nil {
		return toStatus(err)
	}
	return stream.Send(result)
}

func (v verifierService) checkFilesElsewhere(r *flotillav1.CheckFilesRequest, stream progressStream) error {
	if hopsOf(stream.Context()) > 0 {
		return status.Errorf(codes.Unavailable, "another node has the address of node %d", r.NodeId)
	}
	for _, conn := range v.c.Conns(raft.NodeID(r.NodeId)) {
		remote, err := flotillav1.NewVerifierClient(conn).CheckFiles(oneMoreHop(stream.Context()), r)
		for err == nil {
			var p *flotillav1.CheckProgress
			if p, err = remote.Recv(); err == nil {
				err = stream.Send(p)
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if status.Code(err) != codes.Unavailable {
			return err
		}
	}
	return status.Error(codes.Aborted, "the node does not answer")
}

func (v verifierService) CompareRange(ctx context.Context, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
	if _, err := v.c.mapForChecks(); err != nil {
		return nil, err
	}
	answer, err := v.c.options.Checker.CompareRange(ctx, r)
	if err == nil {
		return answer, nil
	}
	if _, host, _ := v.c.parts(); host != nil {
		if leader, _, known := host.Leader(raft.GroupID(r.Group)); known && leader.Node == v.c.self() {
			return nil, status.Error(codes.Aborted, err.Error())
		}
	}
	return nil, status.Error(codes.Unavailable, err.Error())
}

func (v verifierService) CompareGroup(r *flotillav1.CompareGroupRequest, stream progressStream) error {
	ctx := stream.Context()
	return verifier.CompareGroup(ctx, v.c.compareRange, r, stream.Send, func(compared *flotillav1.ComparedGroup) {
		v.c.recordComparison(ctx, &flotillav1.RecordChecksRequest{Compared: compared})
	})
}

// compareRange compares one range at the group's leader, and records a dispute that needs an operator.
// The error has the code Aborted if another attempt may succeed.
func (c *Controller) compareRange(ctx context.Context, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
	m, err := c.mapForChecks()
	if err != nil {
		return nil, err
	}
	group := raft.GroupID(r.Group)
	g, exists := m.Group(group)
	if !exists {
		return nil, status.Errorf(codes.NotFound, "there is no group %d", group)
	}
	c.mu.Lock()
	hint := c.leaderHints[group]
	c.mu.Unlock()
	reason := "the group has no leader that answers"
	for _, node := range g.LikelyLeaders(hint) {
		response, err := c.compareRangeAt(ctx, node, r)
		if err != nil {
			if status.Code(err) != codes.Unavailable {
				reason = status.Convert(err).Message()
			}
			continue
		}
		if verifier.NeedsOperator(response) {
			c.recordComparison(ctx, &flotillav1.RecordChecksRequest{Disputed: &flotillav1.Loss{Group: uint64(group), Shards: response.DisputedShards}})
		}
		return response, nil
	}
	return nil, status.Error(codes.Aborted, reason)
}

func (c *Controller) compareRangeAt(ctx context.Context, node raft.NodeID, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, rangeTimeout)
	defer cancel()
	if node == c.self() {
		return c.Verifier().CompareRange(ctx, r)
	}
	for _, conn := range c.Conns(node) {
		if response, err := flotillav1.NewVerifierClient(conn).CompareRange(ctx, r); status.Code(err) != codes.Unavailable {
			return response, err
		}
	}
	return nil, status.Errorf(codes.Unavailable, "node %d does not lead the group, or does not answer", node)
}

// recordComparison stores the result of a comparison in the config group. It only logs a failure, because a
// comparison is useful even while the config group is down.
func (c *Controller) recordComparison(ctx context.Context, r *flotillav1.RecordChecksRequest) {
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := c.Verifier().RecordChecks(callCtx, r); err != nil && ctx.Err() == nil {
		c.logger.Warn("could not record the result of a comparison", "error", err)
	}
}

// RecordFindings records in the config group the damage that this node has found or repaired, and adds an event for
// each finding. The call may be repeated, because findings that are already recorded are skipped. The times of the
// findings must come from the cluster's clock.
func (c *Controller) RecordFindings(ctx context.Context, findings []*flotillav1.Finding) error {
	_, err := c.Verifier().RecordChecks(ctx, &flotillav1.RecordChecksRequest{NodeId: uint64(c.self()), Findings: findings})
	return err
}

func (v verifierService) RecordChecks(ctx context.Context, r *flotillav1.RecordChecksRequest) (*flotillav1.RecordChecksResponse, error) {
	return forwardTo(ctx, v.c, func(ctx context.Context) (*flotillav1.RecordChecksResponse, error) {
		lead, leads := v.c.currentLeadership()
		if !leads {
			return nil, errElsewhere
		}
		before := lead.machine.State()
		for _, command := range verifier.Commands(r, lead.host.Clock()) {
			if _, err := v.c.propose(ctx, command); err != nil {
				return nil, fmt.Errorf("record checks: %w", err)
			}
		}
		if verifier.CompletesRun(before, lead.machine.State()) {
			if err := v.recordVerified(ctx, lead.machine.Map()); err != nil {
				return nil, fmt.Errorf("record the time of the verification: %w", err)
			}
		}
		return new(flotillav1.RecordChecksResponse), nil
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.RecordChecksResponse, error) {
		return flotillav1.NewVerifierClient(conn).RecordChecks(ctx, r)
	})
}

// recordVerified stores the time since which everything has been verified. The nodes' reports show that time only until
// a node joins or stops, or a group is added.
func (v verifierService) recordVerified(ctx context.Context, m *shardmap.Map) error {
	reports := v.c.collect(ctx, m, new(flotillav1.GetNodeReportRequest))
	verified := StatusOf(m, receivedReports(reports)).GetVerification().GetVerifiedMs()
	_, err := v.c.propose(ctx, topology.ReportPasses{Verified: verified})
	return err
}

// compareInBackground compares the replicas of all groups while this node leads the config group.
func (c *Controller) compareInBackground(ctx context.Context) {
	for startedAt := time.Now(); ctx.Err() == nil && c.options.Checker != nil; {
		viewChanged, newMap := c.viewChanged(), c.maps.Changed()
		if lead, leads := c.currentLeadership(); leads && lead.machine.State().Has(protocol.Serving) {
			c.backgroundComparison(lead, startedAt).Run(ctx)
			continue
		}
		select {
		case <-ctx.Done():
		case <-viewChanged:
		case <-newMap:
		}
	}
}

// backgroundComparison returns the comparison for one leadership of the config group. startedAt is when the node
// started.
func (c *Controller) backgroundComparison(lead configLeadership, startedAt time.Time) *verifier.Background {
	return &verifier.Background{
		Leads: func() bool {
			current, leads := c.currentLeadership()
			return leads && current == lead
		},
		State:       lead.machine.State,
		Changed:     c.maps.Changed,
		Clock:       lead.host.Clock,
		Propose:     c.propose,
		LastSeen:    c.LastSeen,
		Compare:     c.compareRange,
		NoteLoss:    c.options.Checker.NoteLoss,
		StartedAt:   startedAt,
		SaveTimeout: callTimeout,
		Logger:      c.logger,
	}
}

// recordedChecks returns what the config group knows about checks, if this node leads it.
func (c *Controller) recordedChecks() *flotillav1.RecordedChecks {
	lead, leads := c.currentLeadership()
	if !leads {
		return nil
	}
	return verifier.Recorded(lead.machine.State(), lead.host.Clock())
}

// addVerification adds the state of the checks to a status. The field Groups of the status must already be set.
func addVerification(s *flotillav1.ClusterStatus, m *shardmap.Map, reports []nodeResponse) {
	var recorded *flotillav1.RecordedChecks
	var checks []verifier.NodeChecks
	for _, r := range reports {
		checks = append(checks, verifier.NodeChecks{Node: r.node, Checks: r.report.GetChecks()})
		if isLeaderOf(r.node, s.Groups, uint64(raft.ConfigGroup)) {
			recorded = r.report.GetRecordedChecks()
		}
	}
	var text string
	if s.Verification, text = verifier.Summarize(m, recorded, checks); text != "" {
		s.Warnings = append(s.Warnings, text)
		s.Health = cmp.Or(s.Health, new(flotillav1.HealthFacts))
		s.Health.Concerns = append(s.Health.Concerns, concern.VerificationOverdue.Warnings(text)...)
	}
}
