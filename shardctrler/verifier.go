package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Checker looks for damage in the data of this node. The controller starts checks only from feature level 5 on.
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

type progressStream = grpc.ServerStreamingServer[flotillav1.CheckProgress]

// verifier implements the Verifier service.
type verifier struct {
	flotillav1.UnimplementedVerifierServer
	c *Controller
}

// Verifier returns the service that looks for damage. It needs Options.Checker.
func (c *Controller) Verifier() flotillav1.VerifierServer { return verifier{c: c} }

// mapForChecks returns the shard map, or the reason why this node cannot check anything.
func (c *Controller) mapForChecks() (*shardmap.Map, error) {
	m, err := c.currentMap()
	switch {
	case err != nil:
		return nil, toStatus(err)
	case m.Level < protocol.Level5:
		return nil, toStatus(topology.ErrNoChecksYet)
	case c.options.Checker == nil:
		return nil, status.Error(codes.Unimplemented, "this node cannot check its data")
	}
	return m, nil
}

func (v verifier) CheckFiles(r *flotillav1.CheckFilesRequest, stream progressStream) error {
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

func (v verifier) checkFilesElsewhere(r *flotillav1.CheckFilesRequest, stream progressStream) error {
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

func (v verifier) CompareRange(ctx context.Context, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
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

// RecordFindings records in the config group the damage that this node has found or repaired, and adds an event for
// each finding. The call may be repeated, because findings that are already recorded are skipped. The times of the
// findings must come from the cluster's clock.
func (c *Controller) RecordFindings(ctx context.Context, findings []*flotillav1.Finding) error {
	_, err := c.Verifier().RecordChecks(ctx, &flotillav1.RecordChecksRequest{NodeId: uint64(c.self()), Findings: findings})
	return err
}

func (v verifier) RecordChecks(ctx context.Context, r *flotillav1.RecordChecksRequest) (*flotillav1.RecordChecksResponse, error) {
	return forwardTo(ctx, v.c, func(ctx context.Context) (*flotillav1.RecordChecksResponse, error) {
		lead, leads := v.c.currentLeadership()
		if !leads {
			return nil, errElsewhere
		}
		if !lead.machine.State().Has(protocol.Level5) {
			// Nodes of earlier releases would halt on these commands.
			return nil, topology.ErrNoChecksYet
		}
		for _, command := range checkCommands(r, configClock(lead.host)) {
			if _, err := v.c.propose(ctx, command); err != nil {
				return nil, fmt.Errorf("record checks: %w", err)
			}
		}
		return new(flotillav1.RecordChecksResponse), nil
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.RecordChecksResponse, error) {
		return flotillav1.NewVerifierClient(conn).RecordChecks(ctx, r)
	})
}

func checkCommands(r *flotillav1.RecordChecksRequest, now int64) (commands []topology.Command) {
	if g := r.Compared; g != nil {
		pass := topology.Pass{Group: raft.GroupID(g.Group), Began: now - g.TookMs, Bytes: g.Bytes}
		commands = append(commands, topology.ReportPasses{Passes: []topology.Pass{pass}})
	}
	if d := r.Disputed; d != nil {
		commands = append(commands, topology.ReportDispute{Group: raft.GroupID(d.Group), Shards: d.Shards})
	}
	if len(r.Findings) > 0 {
		report := topology.ReportFindings{Node: raft.NodeID(r.NodeId)}
		for _, f := range r.Findings {
			report.Findings = append(report.Findings, topology.Finding{Number: f.Number, Time: f.TimeMs, Kind: f.Kind,
				Node: raft.NodeID(f.NodeId), Group: raft.GroupID(f.Group), Text: f.Text})
		}
		commands = append(commands, report)
	}
	return commands
}

// configClock returns the time that a new entry of the config group would get, in Unix milliseconds. That time is
// derived from the clocks of several members, so a single wrong clock does not change it. It is 0 while too few of
// those clocks are known.
func configClock(host Host) int64 {
	if h, ok := host.(multiraftHost); ok {
		return h.host.GroupClock(raft.ConfigGroup)
	}
	return time.Now().UnixMilli()
}
