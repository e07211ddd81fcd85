package guard

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recordTimeout is how long GetAccessRecord waits for other nodes.
const recordTimeout = 500 * time.Millisecond

// GetUsers returns the users and their rules. It is a part of the gRPC service Access, which this file implements.
func (g *Guard) GetUsers(ctx context.Context, r *flotillav1.GetUsersRequest) (*flotillav1.Users, error) {
	if r.GetLatest() || r.GetAwaitRevision() != 0 {
		return g.options.Cluster.UsersRevision(ctx, r)
	}
	t := g.options.Users.Table()
	if t.Provisional {
		return nil, status.Error(codes.Unavailable, "this node has no shard map yet")
	}
	response := mapcodec.EncodeUsers(&shardmap.Access{Revision: t.Revision, Enforced: t.Enforced, Certificates: t.Certificates})
	response.HasNodePassword = len(g.options.RedisPasswords) > 0
	for _, u := range t.Users() {
		rules := u.Rules()
		if r.GetLimits() {
			rules = access.RulesWithLimits(u)
		}
		response.Users = append(response.Users, &flotillav1.User{Name: u.Name, Rules: []byte(strings.Join(rules, "\n")), Revision: u.Revision})
	}
	return response, nil
}

// ChangeAccess passes a change of the users, or of the enforcement of rights, to the config group.
func (g *Guard) ChangeAccess(ctx context.Context, r *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error) {
	// The Redis port calls this method directly, without the interceptor's check.
	if err := g.checkUsersKnown(ctx); err != nil {
		return nil, err
	}
	c, _ := access.CallerOf(ctx).(*caller)
	switch {
	case r.GetEnforce() && !g.options.HasTLS:
		return nil, status.Error(codes.FailedPrecondition, "rights cannot be enforced without TLS, because the gRPC port does not know who calls")
	case r.GetEnforce() && c != nil && c.identity().unknownCert:
		return nil, status.Errorf(codes.FailedPrecondition, "that would lock you out, because there is no user %q for your certificate: create it first", c.userName())
	}
	response, err := g.options.Cluster.ChangeAccess(ctx, &flotillav1.ChangeAccessRequest{Change: r.GetChange()})
	if err == nil && r.GetConfirm() && response.GetRevision() != 0 {
		response.UnconfirmedNodes = g.AwaitConfirmations(ctx, response.Revision)
	}
	return response, err
}

// GetAccessRecord returns the recent refusals, and on request the recent clients, of this node or of all nodes.
func (g *Guard) GetAccessRecord(ctx context.Context, r *flotillav1.GetAccessRecordRequest) (*flotillav1.AccessRecord, error) {
	merged := g.localRecord(r)
	m := g.options.Users.Map()
	if r.Local {
		return merged, nil
	}
	if m != nil {
		g.addOthers(ctx, merged, m, &flotillav1.GetAccessRecordRequest{Clients: r.Clients, Forget: r.Forget, Local: true})
	}
	slices.SortStableFunc(merged.Refusals, func(a, b *flotillav1.Refusal) int { return cmp.Compare(b.LastNs, a.LastNs) })
	t := g.options.Users.Table()
	merged.Enforced = t.Enforced
	merged.Tls = g.options.HasTLS
	merged.Clients = mergeClients(merged.Clients)
	for _, c := range merged.Clients {
		c.Problem = problemOf(t, c)
	}
	return merged, nil
}

func (g *Guard) localRecord(r *flotillav1.GetAccessRecordRequest) *flotillav1.AccessRecord {
	record := &flotillav1.AccessRecord{UsersRevision: g.options.Users.Table().Revision}
	log := &g.options.Users.Log
	if r.Forget {
		log.Forget()
	}
	for _, e := range log.Entries() {
		record.Refusals = append(record.Refusals, &flotillav1.Refusal{Count: e.Count, Reason: e.Reason.String(), Context: e.Context, Object: []byte(e.Object),
			User: []byte(e.User), LastNs: e.Last.UnixNano(), Client: []byte(e.Client), Node: g.options.Name})
	}
	if r.Clients {
		seen := g.clients.snapshot()
		record.ClientsSinceMs = seen.Since.UnixMilli()
		record.Warnings = g.warnings()
		for i := range seen.Clients {
			record.Clients = append(record.Clients, seen.Clients[i].toWire())
		}
	}
	return record
}

// warnings lists the insecure settings of this node. Nodes with the same flags return identical texts, so they can be
// merged.
func (g *Guard) warnings() (all []string) {
	t := g.options.Users.Table()
	if !g.options.HasTLS {
		all = append(all, "without TLS, whoever reaches the gRPC port can claim to be a node, and may then do everything")
	}
	for _, u := range t.Users() {
		if u.Revision != 0 && g.options.RedisPasswords.Accepts(t, u, access.Password{}) {
			all = append(all, fmt.Sprintf("any Redis client can log in as %q, which has the rule nopass", u.Name))
		}
	}
	if u := t.User(access.Default); u.On && u.NoPass && len(g.options.RedisPasswords) > 0 && u.Unrestricted() {
		all = append(all, "the password in --resp-password-file opens the user default, which may do everything")
	}
	if !t.Enforced && !g.options.HasPagePassword && g.options.HasTLS {
		all = append(all, "everybody may look at the web page; if rights are enforced, it asks for a user and its password")
	}
	return all
}

// addOthers adds the records of the other nodes.
func (g *Guard) addOthers(ctx context.Context, merged *flotillav1.AccessRecord, m *shardmap.Map, r *flotillav1.GetAccessRecordRequest) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(m.Nodes), func(n shardmap.Node) bool { return n.ID == g.options.Self() })
	records := make([]*flotillav1.AccessRecord, len(others))
	var calls sync.WaitGroup
	for i, n := range others {
		calls.Go(func() {
			for _, conn := range g.options.Cluster.Conns(n.ID) {
				if record, err := flotillav1.NewAccessClient(conn).GetAccessRecord(ctx, r); err == nil {
					records[i] = record
					return
				}
			}
		})
	}
	calls.Wait()
	for i, record := range records {
		if record == nil {
			merged.SilentNodes = append(merged.SilentNodes, others[i].Name)
			continue
		}
		merged.Refusals = append(merged.Refusals, record.Refusals...)
		merged.Clients = append(merged.Clients, record.Clients...)
		merged.ClientsSinceMs = max(merged.ClientsSinceMs, record.ClientsSinceMs)
		merged.Warnings = union(merged.Warnings, record.Warnings)
	}
	merged.OutdatedNodes = outdatedNodes(append(others, shardmap.Node{Name: g.options.Name}), append(records, merged))
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// mergeClients combines the entries for a client that several nodes have seen. The result has the most recent client first.
func mergeClients(seen []*flotillav1.SeenClient) (all []*flotillav1.SeenClient) {
	slices.SortStableFunc(seen, func(a, b *flotillav1.SeenClient) int { return cmp.Compare(b.LastMs, a.LastMs) })
	byKey := make(map[clientKey]*flotillav1.SeenClient)
	for _, c := range seen {
		key := clientKey{Port: c.Door, Name: string(c.Name), Host: c.Host}
		if byKey[key] == nil {
			byKey[key] = c
			all = append(all, c)
		}
		byKey[key].Needs = union(byKey[key].Needs, c.Needs)
		byKey[key].MayBeNode = byKey[key].MayBeNode && c.MayBeNode
	}
	return all
}
