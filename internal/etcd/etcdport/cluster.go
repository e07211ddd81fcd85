package etcdport

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"net/url"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/etcd/snapshot"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// The etcd version that the port reports. Kubernetes uses it to decide which features it may use.
const (
	serverVersion  = "3.6.0"
	clusterVersion = "3.6.0"
)

// describedCall is a call that has been admitted, with the state of its virtual etcd.
type describedCall struct {
	*admitted
	*store.Info
}

func (d describedCall) header() *pb.ResponseHeader { return store.Header(d.ID, d.Revision) }

func (s *Server) admitAndDescribe(ctx context.Context) (describedCall, error) {
	return s.admitAndDescribeAs(ctx, purpose{scheduler: s.scheduler, use: catalog.Read})
}

func (s *Server) admitAndDescribeAs(ctx context.Context, p purpose) (d describedCall, err error) {
	if d.admitted, err = s.admitAs(ctx, p); err == nil {
		d.Info, err = s.describe(ctx, d.admitted)
	}
	return d, err
}

// clusterService implements only MemberList. Membership changes are not supported.
type clusterService struct {
	pb.UnimplementedClusterServer
	s *Server
}

// MemberList returns a single member with the addresses of several nodes. Some clients replace their endpoints with
// these addresses.
//
// Patroni calls it before logging in, when its virtual etcd is not known yet. A caller that still has to log in gets
// only the addresses that it has dialed.
func (v *clusterService) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	described, err := v.s.admitAndDescribe(ctx)
	// If callerOf fails, admitAndDescribe has failed in the same way, so err already holds the error.
	c, _ := callerOf(ctx)
	header := store.Header(0 /* id */, 0 /* revision */)
	member := &pb.Member{Name: cmp.Or(c.etcd, store.Default)}
	liveAddrs := v.s.options.Nodes()
	formerAddrs := v.s.knownAddrs.formerAddrs(liveAddrs, v.s.options.Client.Map())
	addrs := dialedAddrs(ctx, c.endpoints, slices.Concat(liveAddrs, formerAddrs))
	switch {
	case err == nil:
		header = described.header()
		member.ID = described.ID
		member.Name = described.Name
		fallthrough
	case errors.Is(err, store.ErrUnnamed):
		addrs = addressesFor(addrs, member.Name, liveAddrs, formerAddrs)
	case !errors.Is(err, rpctypes.ErrGRPCUserEmpty):
		return nil, err
	}
	scheme := "http"
	if v.s.options.TLS != nil {
		scheme = "https"
	}
	for _, addr := range addrs {
		member.ClientURLs = append(member.ClientURLs, (&url.URL{Scheme: scheme, Host: addr}).String())
	}
	member.PeerURLs = member.ClientURLs[:1]
	return &pb.MemberListResponse{Header: header, Members: []*pb.Member{member}}, nil
}

// dialedAddrs returns the endpoints of a caller with their ports. nodeAddrs are the etcd ports of all nodes, this one
// first. A host that is no node, such as a load balancer, is assumed to have the port that this node advertises. That
// does not apply to JSON, because HTTP omits only the default port of the scheme.
func dialedAddrs(ctx context.Context, endpoints, nodeAddrs []string) (addrs []string) {
	_, defaultPort := splitEndpoint(nodeAddrs[0])
	if ctx.Value(viaGateway{}) != nil {
		defaultPort = ""
	}
	if p, ok := peer.FromContext(ctx); ok && p.LocalAddr != nil {
		nodeAddrs = slices.Concat([]string{p.LocalAddr.String()}, nodeAddrs)
	}
	for _, endpoint := range endpoints {
		addrs = append(addrs, addMissingPort(endpoint, nodeAddrs, defaultPort))
	}
	return addrs
}

type maintenanceService struct {
	pb.UnimplementedMaintenanceServer
	s *Server
}

func (v *maintenanceService) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	described, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.StatusResponse{
		Header: described.header(), Version: serverVersion, StorageVersion: clusterVersion, DbSize: described.Bytes, DbSizeInUse: described.Bytes, DbSizeQuota: described.MaxBytes,
		Leader: described.ID, RaftTerm: 1, RaftIndex: uint64(described.Revision), RaftAppliedIndex: uint64(described.Revision), DowngradeInfo: new(pb.DowngradeInfo),
	}, nil
}

// Alarm never reports an alarm, because a full virtual etcd accepts writes again as soon as it has space.
func (v *maintenanceService) Alarm(ctx context.Context, q *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	described, err := v.s.admitAndDescribe(ctx)
	switch {
	case err != nil:
		return nil, err
	case q.Action == pb.AlarmRequest_ACTIVATE:
		return nil, status.Error(codes.Unimplemented, "a virtual etcd has no alarms")
	}
	return &pb.AlarmResponse{Header: described.header()}, nil
}

func (v *maintenanceService) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	described, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.DefragmentResponse{Header: described.header()}, nil
}

// HashKV returns a checksum of the keys at a revision. The checksum of a real etcd also includes its history, so
// this result can be compared only with the checksum of another virtual etcd.
func (v *maintenanceService) HashKV(ctx context.Context, q *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	described, err := v.s.admitAndDescribe(ctx)
	if err != nil {
		return nil, err
	}
	a := &pb.HashKVResponse{Header: described.header(), CompactRevision: cmp.Or(described.Compacted, -1), HashRevision: q.Revision}
	if q.Revision <= 0 {
		a.HashRevision = described.Revision
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	memory := v.s.newReplyMemory(ctx)
	defer memory.release()
	err = described.WithMemory(memory).EachPage(ctx, virtual.RangeAll(a.HashRevision), func(page *pb.RangeResponse) error {
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(&pb.RangeResponse{Kvs: page.Kvs})
		a.Hash = crc32.Update(a.Hash, table, b)
		return err
	})
	if err != nil {
		return nil, err
	}
	return a, nil
}

func (v *maintenanceService) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	a, err := v.HashKV(ctx, new(pb.HashKVRequest))
	if err != nil {
		return nil, err
	}
	return &pb.HashResponse{Header: a.Header, Hash: a.Hash}, nil
}

// blobBytes is the size of the pieces of a snapshot.
const blobBytes = 32 << 10

func (v *maintenanceService) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	ctx := stream.Context()
	admittedCall, err := v.s.admit(ctx, catalog.Read)
	if err != nil {
		return err
	}
	select {
	case v.s.snapshots <- struct{}{}:
		defer func() { <-v.s.snapshots }()
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	return snapshot.Save(ctx, admittedCall.WithRetries(), v.s.options.TempDir, &snapshotSender{s: v.s, call: admittedCall, stream: stream})
}

// snapshotSender streams a snapshot to a client. It checks the caller's rights again before each piece.
type snapshotSender struct {
	s      *Server
	call   *admitted
	stream pb.Maintenance_SnapshotServer
	// bytesLeft is the number of bytes still to be sent.
	bytesLeft int64
}

// Expect records the size of the snapshot. snapshot.Save calls it before the first Write.
func (b *snapshotSender) Expect(bytes int64) { b.bytesLeft = bytes }

// Write implements io.Writer.
func (b *snapshotSender) Write(data []byte) (int, error) {
	for blob := range slices.Chunk(data, blobBytes) {
		if err := b.s.mayRead(b.call); err != nil {
			return 0, err
		}
		b.bytesLeft -= int64(len(blob))
		response := &pb.SnapshotResponse{Blob: bytes.Clone(blob), RemainingBytes: uint64(max(b.bytesLeft, 0)),
			Version: clusterVersion}
		// A stalled client must not keep other snapshots waiting.
		if err := sendInTime(func() error { return b.stream.Send(response) }); err != nil {
			return 0, err
		}
	}
	return len(data), nil
}

// sendTimeout limits how long sending one piece of a snapshot may block.
const sendTimeout = 30 * time.Second

// sendInTime calls send, and gives up after sendTimeout. If it returns an error, the caller must end the call.
func sendInTime(send func() error) error {
	sent := make(chan error, 1)
	// A blocked send returns when the call ends.
	go func() { sent <- send() }()
	select {
	case err := <-sent:
		return err
	case <-time.After(sendTimeout):
		return status.Error(codes.DeadlineExceeded, "the client does not read its responses")
	}
}

// authService implements only logins. The users are the cluster's, and cannot be changed through etcd's API.
type authService struct {
	pb.UnimplementedAuthServer
	s *Server
}

func (v *authService) Authenticate(ctx context.Context, q *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if v.s.options.Users.Table().Provisional {
		return nil, errStarting
	}
	// Ignore the error, so that an invalid old token does not prevent a new login.
	c, _ := callerOf(ctx)
	c.login(q.Name, q.Password)
	if v.s.ignoresLogin(v.s.options.Users.Table(), &c) {
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	}
	if v.s.userOf(v.s.options.Users.Table(), &c) == nil {
		v.s.logRefusal(&c, &access.Refusal{User: q.Name, Reason: access.ReasonAuth, Object: "Authenticate"})
		return nil, rpctypes.ErrGRPCAuthFailed
	}
	if _, err := v.s.applyUserLimits(ctx, c.user, purpose{isExempt: true}); err != nil {
		return nil, err
	}
	return &pb.AuthenticateResponse{Header: store.Header(0, 0), Token: tokenOf(q.Name, q.Password)}, nil
}

func (v *authService) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	if v.s.options.Users.Table().Provisional {
		return nil, errStarting
	}
	needsNoLogin := v.s.needsNoLogin(v.s.options.Users.Table())
	return &pb.AuthStatusResponse{Header: store.Header(0, 0), Enabled: !needsNoLogin}, nil
}
