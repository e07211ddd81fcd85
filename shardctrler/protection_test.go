package shardctrler

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestAClientWithTheCommonNameOfTheNodesHoldsUpTheUpgrade(t *testing.T) {
	name := []byte("flotilla")
	app := &flotillav1.SeenClient{Door: "grpc", Name: name, Host: "app", IsServer: new(true), LastMs: 1}
	job := &flotillav1.SeenClient{Door: "grpc", Name: name, Host: "job", IsServer: new(true), MayBeNode: true, LastMs: 2}
	review := func(o UpgradeOrder, clients ...*flotillav1.SeenClient) string {
		response := &flotillav1.PrepareLevelResponse{CertificateNames: [][]byte{name}, Clients: clients}
		return strings.Join(reviewAccess(new(topology.State), []*memberLevels{{id: 1, response: response}}, o).obstacles, "\n")
	}
	for _, o := range []UpgradeOrder{{}, {AdoptClients: true}, {Force: true, Caller: "flotilla"}} {
		if got := review(o, app, job); !strings.Contains(got, `"flotilla" (last seen from app`) {
			t.Errorf("%+v: the obstacles are %q, want the client", o, got)
		}
	}
	if got := review(UpgradeOrder{Caller: "flotilla"}, job); got != "" {
		t.Errorf("the certificate of a node causes the obstacles %q", got)
	}
	if got := review(UpgradeOrder{Force: true, Caller: "ops"}, app); got != "" {
		t.Errorf("a forced upgrade has the obstacles %q", got)
	}
}
