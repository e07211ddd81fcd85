package guard

import (
	"context"
	"crypto/x509"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

func TestEventsNameOnlyWhatTheCallerMayRead(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	w.setUser("web", "on ~web:* ~etcd:{pages} +@read +flotilla|status")
	w.setUser("auditor", "on +flotilla|status +acl|list")
	response := &v1.ListEventsResponse{Events: []*v1.Event{
		{Kind: "clear", Cleared: &v1.ClearedRange{Kind: "keys", Prefix: []byte("web:old")}},
		{Kind: "clear", Cleared: &v1.ClearedRange{Kind: "keys", Prefix: []byte("batch:old")}},
		{Kind: "clear", Cleared: &v1.ClearedRange{Kind: "keys", Start: []byte("web:first"), End: []byte("x-last")}},
		{Kind: "clear", Cleared: &v1.ClearedRange{Kind: "etcd-keys", Etcd: []byte("pages"), Prefix: []byte("/drafts")}},
		{Kind: "clear", Cleared: &v1.ClearedRange{Kind: "etcd-keys", Etcd: []byte("vault"), Prefix: []byte("/secrets")}},
		{Kind: "set-user", Subject: "user batch", Reason: "on ~jobs:*"},
	}}
	const all = "web:old batch:old web:first x-last pages /drafts vault /secrets ~jobs:*"
	for user, want := range map[string]string{"viewer": "", "web": "web:old pages /drafts", "auditor": "~jobs:*", "admin": all} {
		got, err := w.unary(callFrom(userCert(user)), nil, &grpc.UnaryServerInfo{FullMethod: v1.Cluster_ListEvents_FullMethodName},
			func(context.Context, any) (any, error) { return response, nil })
		if err != nil {
			t.Fatal(err)
		}
		encoded, _ := proto.Marshal(got.(proto.Message))
		for name := range strings.FieldsSeq(all) {
			if isShown := strings.Contains(string(encoded), name); isShown != strings.Contains(want, name) {
				t.Errorf("that %s sees %s should be %v", user, name, !isShown)
			}
		}
	}
}

func TestOnlyNodesNameAHost(t *testing.T) {
	w := newWorldWithUsers(t, false /* enforced */)
	for certificate, isTrusted := range map[*x509.Certificate]bool{serverCert("n1.test"): true, userCert("admin"): false} {
		ctx := callFrom(certificate, access.NameHeader, "ops", access.HostHeader, "10.9.9.9", "user-agent", wire.NodeAgent)
		if got := access.HostOf(w.newCaller(ctx, "")); got == "" || (got == "10.9.9.9") != isTrusted {
			t.Errorf("a request of %s has the host %q", certificate.Subject, got)
		}
	}
}
