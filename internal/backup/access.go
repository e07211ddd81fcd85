package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file reads and changes a cluster's users through its config group. A backup reads them, and a restore or a take-over
// installs them in the successor: the cluster that replaces the one that was backed up.

// accessTimeout is how long a request waits for a successor's config group. It allows for one dead
// node and an election.
const accessTimeout = 3 * CallTimeout

// tryEachAccess is tryEachConn for calls of the Access service. It limits each attempt to CallTimeout. The calls are
// optional, because backups continue without the users, and so do restores and take-overs with --no-users.
func (r *replicas) tryEachAccess(ctx context.Context, do func(context.Context, flotillav1.AccessClient) error) error {
	return r.tryEachConn(ctx, func(conn grpc.ClientConnInterface) error {
		ctx, cancel := context.WithTimeout(ctx, CallTimeout)
		defer cancel()
		return do(rights.Optional(ctx), flotillav1.NewAccessClient(conn))
	})
}

// latestUsers returns users that are not older than the call. It returns nil if isKnown accepts their revision.
func (r *replicas) latestUsers(ctx context.Context, isKnown func(revision uint64) bool) (users *flotillav1.Users, err error) {
	err = r.tryEachAccess(ctx, func(ctx context.Context, node flotillav1.AccessClient) error {
		latest, err := node.GetUsers(ctx, &flotillav1.GetUsersRequest{Latest: true})
		if err != nil || isKnown(latest.GetRevision()) {
			return err
		}
		copied, err := node.GetUsers(ctx, &flotillav1.GetUsersRequest{Limits: true})
		if err != nil {
			return err
		}
		if copied.GetRevision() < latest.GetRevision() {
			return errors.New("it does not have the latest users yet")
		}
		users = copied
		return nil
	})
	return users, err
}

// RightsTarget returns the users of a cluster, for a transfer of rights. m may be out of date.
func RightsTarget(cluster Cluster, m *shardmap.Map) rights.Target {
	return &rightsTarget{config: &replicas{cluster: cluster, id: raft.ConfigGroup, shardMap: m}}
}

type rightsTarget struct {
	config *replicas
	// lost is the error of Users if the config group has not answered. Change then does not wait for it again.
	lost error
}

// Users implements rights.Target.
func (t *rightsTarget) Users(ctx context.Context) (*flotillav1.Users, error) {
	latestCtx, cancel := context.WithTimeout(ctx, accessTimeout)
	defer cancel()
	// This cannot fail, because there is an old map to keep.
	_ = t.config.loadMap(latestCtx, true /* refresh */)
	users, err := t.config.latestUsers(latestCtx, func(uint64) bool { return false })
	if err == nil || IsPermanent(err) {
		return users, err
	}
	ctx, cancel = context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	// If this fails too, users stays nil.
	_ = t.config.tryEachAccess(ctx, func(ctx context.Context, node flotillav1.AccessClient) (err error) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		users, err = node.GetUsers(ctx, &flotillav1.GetUsersRequest{Limits: true})
		return err
	})
	t.lost = fmt.Errorf("the config group does not answer (%w)", err)
	return users, t.lost
}

// Change implements rights.Target.
func (t *rightsTarget) Change(ctx context.Context, q *flotillav1.ChangeAccessRequest) error {
	if t.lost != nil {
		return t.lost
	}
	ctx, cancel := context.WithTimeout(ctx, accessTimeout)
	defer cancel()
	var rejection error
	err := t.config.tryEachAccess(ctx, func(ctx context.Context, node flotillav1.AccessClient) error {
		_, err := node.ChangeAccess(ctx, q)
		if code := status.Code(err); code == codes.InvalidArgument || code == codes.FailedPrecondition {
			rejection = fmt.Errorf("%w: %w", rights.ErrRejected, refusals.Plain(err))
			return nil
		}
		return err
	})
	return errors.Join(err, rejection)
}
