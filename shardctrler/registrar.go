package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

const (
	registerTimeout    = 3 * time.Second
	registerBackoffMin = 20 * time.Millisecond
	registerBackoffMax = time.Second
	// registerLogEvery is the minimum interval between log lines about failed attempts.
	registerLogEvery = 5 * time.Second
)

// registrar decides which node to ask for registration, and when.
type registrar struct {
	// next is the index of the address to try next.
	next int
	// failures counts consecutive failures.
	failures int
	// refusal is the reason if the last attempt was definitely refused, and otherwise empty.
	refusal string
}

// nextAddr returns the address to try now, or "" if none is known.
func (r *registrar) nextAddr(addrs []string) string {
	if len(addrs) == 0 {
		return ""
	}
	return addrs[r.next%len(addrs)]
}

// recordFailure records a failed attempt and returns how long to wait before the next. It backs off only after each
// round through all addresses. Even a refusal is retried, though slowly, because an operator may remove its cause.
func (r *registrar) recordFailure(err error, addrCount int) time.Duration {
	r.next++
	r.failures++
	r.refusal = ""
	if isRefusal(err) {
		r.refusal = status.Convert(err).Message()
		return registerBackoffMax
	}
	if addrCount > 0 && r.failures%addrCount != 0 {
		return 0
	}
	rounds := r.failures
	if addrCount > 0 {
		rounds = r.failures / addrCount
	}
	return backoff.Backoff{First: registerBackoffMin, Max: registerBackoffMax}.Delay(rounds)
}

// isRefusal reports whether an error is a definite refusal rather than a transient failure.
func isRefusal(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.AlreadyExists, codes.FailedPrecondition, codes.ResourceExhausted, codes.NotFound, codes.PermissionDenied:
		return true
	}
	return false
}

// unansweredText explains the wait of a new node that has found its cluster.
const unansweredText = "the config group of its cluster does not answer. See flotilla status at another node, and do not run init"

// registrationState says why this node is not registered. It is safe for concurrent use.
type registrationState struct {
	mu sync.Mutex
	// refusal is the reason why the registration was refused, or empty.
	refusal string
	// isUnanswered is true if a node without an identity has had no answer for registerLogEvery.
	isUnanswered bool
	// wasNameTaken is true once a cluster has refused the node because another one has its name.
	wasNameTaken bool
}

// setRefused records a refusal, and reports whether its reason is new.
func (s *registrationState) setRefused(refusal *status.Status) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	isNew := s.refusal != refusal.Message()
	s.refusal, s.isUnanswered = refusal.Message(), false
	s.wasNameTaken = s.wasNameTaken || refusal.Code() == codes.AlreadyExists
	return isNew
}

// setUnanswered also drops the last refusal, because the time that it names may have passed.
func (s *registrationState) setUnanswered() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal, s.isUnanswered = "", true
}

func (s *registrationState) setRegistered() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal, s.isUnanswered, s.wasNameTaken = "", false, false
}

func (s *registrationState) get() (refusal string, isUnanswered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refusal, s.isUnanswered
}

func (s *registrationState) isNameTaken() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wasNameTaken
}

// obstacle returns why a cluster that the node has found does not admit it yet, or "".
func (s *registrationState) obstacle() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.isUnanswered:
		return unansweredText
	case s.wasNameTaken:
		return s.refusal
	}
	return ""
}

// register runs until the node is registered with its present addresses.
func (c *Controller) register(ctx context.Context) {
	r := new(registrar)
	// Starting from now delays the first warning, because a cluster may need some time to start.
	loggedAt := time.Now()
	// askingSince is when the node began to ask a cluster that has not answered since.
	askingSince := loggedAt
	for ctx.Err() == nil {
		viewChanged := c.viewChanged()
		addrs := c.registerAddrs()
		addr := r.nextAddr(addrs)
		err := c.registerOnce(ctx, addr)
		if err == nil {
			return
		}
		wait := freshCheckInterval
		if !errors.Is(err, errNoPeer) {
			wait = r.recordFailure(err, len(addrs))
		}
		isAlone := errors.Is(err, errNoPeer) && !c.registration.isNameTaken()
		if isAlone || isRefusal(err) {
			askingSince = time.Now()
		} else if time.Since(askingSince) > registerLogEvery && c.identity().Node == 0 {
			c.registration.setUnanswered()
		}
		if isRefusal(err) && c.registration.setRefused(status.Convert(err)) {
			c.logger.Warn("registration refused", "reason", r.refusal)
		} else if r.refusal == "" && !errors.Is(err, errNoPeer) && time.Since(loggedAt) > registerLogEvery {
			loggedAt = time.Now()
			c.logger.Warn("still not registered", "addr", addr, "error", err)
		}
		sleep(ctx, wait, viewChanged)
	}
}

var errNoPeer = errors.New("no node of a cluster is known")

// registerAddrs returns the addresses of nodes that may take the registration, or nil if this node has an identity.
func (c *Controller) registerAddrs() []string {
	if c.identity().Node != 0 {
		return nil
	}
	return c.peerAddrs()
}

// registerOnce registers at addr. A node that already has an identity ignores addr, and forwards the request to the
// leader of the config group itself.
// identitySem keeps registration and Init from changing the identity at the same time.
func (c *Controller) registerOnce(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	select {
	case c.identitySem <- struct{}{}:
		defer func() { <-c.identitySem }()
	case <-ctx.Done():
		return ctx.Err()
	}
	id := c.identity()
	request := registerRequest(&c.options, id, c.options.CertificateNames())
	if id.Node != 0 {
		request.UsersBeforeRecovery = c.maps.earlierUsers.toWire()
		answer, err := c.Register(ctx, request)
		if err == nil {
			err = c.storeRegistration(ctx, id, answer)
		}
		if err == nil || isRefusal(err) {
			c.maps.dropEarlierUsers()
		}
		return err
	}
	if addr == "" {
		return errNoPeer
	}
	request.ClusterName = c.options.ClusterName
	conn, err := c.dialPeer(addr)
	if err != nil {
		return err
	}
	answer, err := sendOrder(ctx, func(ctx context.Context) (*flotillav1.RegisterResponse, error) {
		return flotillav1.NewClusterClient(conn).Register(ctx, request)
	})
	if err != nil {
		return err
	}
	return c.storeRegistration(ctx, id, answer)
}

// registerRequest returns this node's registration.
func registerRequest(o *Options, id Identity, certificateNames []string) *flotillav1.RegisterRequest {
	request := registrationToWire(id, o.Registration, o.Levels.Range())
	request.CertificateNames = toBytes(certificateNames)
	return request
}

// dialPeer connects to a node that gossip knows. Only a node of the cluster that was announced for the address accepts
// the calls, because another one may have taken the address over since.
func (c *Controller) dialPeer(addr string) (grpc.ClientConnInterface, error) {
	for _, p := range c.options.Peers.Peers() {
		if p.Addr == addr && p.ClusterID != "" {
			conn, err := c.options.Dial(addr)
			return clusterConn{conn, p.ClusterID}, err
		}
	}
	return nil, errNoPeer
}

// RegisterAgain registers this node again and reports whether the config group knows it. An error means that the
// config group did not respond.
func (c *Controller) RegisterAgain(ctx context.Context) (known bool, err error) {
	_, err = c.Register(ctx, registerRequest(&c.options, c.identity(), c.options.CertificateNames()))
	if err != nil && isRefusal(err) {
		return false, nil
	}
	return err == nil, err
}

// saysRemoved reports whether a registration was refused because the node was removed.
func saysRemoved(err error) bool {
	return refusals.Of(err) == refusals.NodeRemoved
}

// IsRemoved asks the config group whether an operator has removed this node.
func (c *Controller) IsRemoved(ctx context.Context) (bool, error) {
	_, err := c.Register(ctx, registerRequest(&c.options, c.identity(), c.options.CertificateNames()))
	if err == nil || isRefusal(err) {
		return saysRemoved(err), nil
	}
	return false, err
}

// storeRegistration stores the identity that the registration returned.
func (c *Controller) storeRegistration(ctx context.Context, previous Identity, answer *flotillav1.RegisterResponse) error {
	assigned := identityOf(answer)
	if assigned.ClusterID == "" || assigned.Node == 0 {
		return fmt.Errorf("a registration without an identity: cluster %q node %d", assigned.ClusterID, assigned.Node)
	}
	if previous.Node != 0 && previous != assigned {
		return status.Errorf(codes.FailedPrecondition, "registered as node %d of cluster %s, but this data directory belongs to node %d of cluster %s",
			assigned.Node, assigned.ClusterID, previous.Node, previous.ClusterID)
	}
	// The node must mark its files with the cluster's feature level before it receives any of the cluster's data.
	if err := c.options.Levels.Prepare(answer.GetMap().GetLevel()); err != nil {
		return toStatus(err)
	}
	if previous.Node == 0 {
		// The identity must be stored completely, even if the call is cancelled.
		host, err := c.options.Home.Adopt(context.WithoutCancel(ctx), assigned)
		if err != nil {
			return fmt.Errorf("adopting the identity of node %d: %w", assigned.Node, err)
		}
		c.Attach(assigned, host)
		c.logger.Info("registered", "id", assigned.Node, "cluster", assigned.ClusterID)
	}
	if m, err := mapFromWire(answer.Map); err == nil {
		c.maps.offer(m)
	}
	if c.maps.earlierUsers.areCoveredBy(answer) && c.options.OnUsersRecovered != nil {
		c.options.OnUsersRecovered()
	}
	c.registration.setRegistered()
	return nil
}
