package shardctrler

import (
	"google.golang.org/grpc/codes"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// maintenanceFromWire converts and checks the order.
// If only the reports object, as during an election, the code Aborted tells the caller that a new order may soon succeed.
func maintenanceFromWire(s *topology.State, observed topology.Observed, r *flotillav1.MaintainNode) (topology.Command, error) {
	command := topology.MaintainNode{Node: raft.NodeID(r.GetNode()), For: holdTime(r.GetForMs()), End: r.GetEnd()}
	if err := command.Check(s, topology.Observed{}); err != nil {
		return nil, err
	}
	if err := command.Check(s, observed); err != nil {
		return nil, refusals.Status(codes.Aborted, topology.ShowError(err, s.Names()), refusals.Detail(refusals.Other))
	}
	return command, nil
}

func maintenancesToWire(s *topology.State) *flotillav1.Maintenances {
	return &flotillav1.Maintenances{Revision: uint64(s.Revision), UntilMs: topology.MaintenanceEnds(s)}
}

// addMaintenances marks the nodes in maintenance. Any replica of the config group can tell, so a status has them even
// while that group changes its leader.
func addMaintenances(nodes []*flotillav1.NodeStatus, reports []nodeResponse) {
	var latest *flotillav1.Maintenances
	for _, r := range reports {
		if m := r.report.GetMaintenances(); m.GetRevision() > latest.GetRevision() {
			latest = m
		}
	}
	for _, n := range nodes {
		n.MaintenanceUntilMs = latest.GetUntilMs()[n.Node.Id]
	}
}
