package shardctrler

import (
	"context"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// NewBackupLocationsServer returns the BackupLocations service of a controller.
func NewBackupLocationsServer(c *Controller) flotillav1.BackupLocationsServer {
	return locationsServer{controller: c}
}

type locationsServer struct {
	flotillav1.UnimplementedBackupLocationsServer
	controller *Controller
}

// RememberLocation implements the BackupLocations service.
func (s locationsServer) RememberLocation(ctx context.Context, r *flotillav1.RememberLocationRequest) (*flotillav1.RememberLocationResponse, error) {
	command := topology.RememberLocation{Digest: shardmap.NameDigest(string(r.GetLocation()))}
	return forwardTo(ctx, s.controller, func(ctx context.Context) (*flotillav1.RememberLocationResponse, error) {
		state, err := s.controller.latestState(ctx)
		if err == nil && command.Changes(state) {
			_, err = s.controller.propose(ctx, command)
		}
		return new(flotillav1.RememberLocationResponse), err
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.RememberLocationResponse, error) {
		return flotillav1.NewBackupLocationsClient(conn).RememberLocation(ctx, r)
	})
}

// FindLocation implements the BackupLocations service.
func (s locationsServer) FindLocation(ctx context.Context, r *flotillav1.FindLocationRequest) (*flotillav1.FindLocationResponse, error) {
	return forwardTo(ctx, s.controller, func(ctx context.Context) (*flotillav1.FindLocationResponse, error) {
		state, err := s.controller.latestState(ctx)
		if err != nil {
			return nil, err
		}
		return &flotillav1.FindLocationResponse{Remembered: topology.RemembersLocation(state, string(r.GetLocation()))}, nil
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.FindLocationResponse, error) {
		return flotillav1.NewBackupLocationsClient(conn).FindLocation(ctx, r)
	})
}
