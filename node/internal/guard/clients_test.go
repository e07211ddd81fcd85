package guard

import (
	"crypto/x509"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// clientProblems returns the problem of each recorded client, by its protocol and name.
func (w *world) clientProblems() map[string]string {
	record, _ := w.GetAccessRecord(w.t.Context(), &v1.GetAccessRecordRequest{Clients: true})
	all := make(map[string]string)
	for _, c := range record.Clients {
		all[c.Door+" "+string(c.Name)] = c.Problem
	}
	return all
}

func TestVerdictsOnClients(t *testing.T) {
	w := newWorldWithUsers(t, false /* enforced */)
	for _, name := range []string{"x", "default", "viewer", "later", "later-off"} {
		w.call(callFrom(userCert(name)), v1.Cluster_GetStatus_FullMethodName, nil)
	}
	// The next three calls are refused already, so enforcing rights changes nothing for them.
	w.call(callFrom(userCert("app")), v1.Cluster_GetStatus_FullMethodName, nil)
	w.call(callFrom(userCert("off")), v1.Cluster_GetStatus_FullMethodName, nil)
	w.call(callFrom(userCert("viewer")), v1.Cluster_CancelMove_FullMethodName, nil)
	// These clients are admitted for now, so they are recorded.
	w.call(callFrom(userCert("reader")), v1.KV_Do_FullMethodName, nil)
	w.call(callFrom(userCert("impostor"), nodeHeaders...), v1.Migration_Pull_FullMethodName, nil)
	w.SawUnnamed(userCert("x"), clientAddr)
	w.SawUnnamed(userCert("app"), clientAddr)
	// These calls need no user.
	w.call(callFrom(userCert("balancer")), v1.Cluster_GetMap_FullMethodName, nil)
	w.call(callFrom(serverCert("n1.test")), v1.Migration_Pull_FullMethodName, nil)
	w.call(callFrom(serverCert("n2.test"), nodeHeaders...), v1.Cluster_Register_FullMethodName, new(v1.RegisterRequest))

	w.setUser("reader", "on ~* +get")
	w.setUser("later", "on ~* +get")
	w.setUser("later-off", "off ~* &* +@all")
	w.setUser("impostor", "on ~* &* +@all")
	want := map[string]string{
		"grpc x":         `there is no user "x"`,
		"grpc default":   `there is no user "default"`,
		"grpc viewer":    "",
		"grpc reader":    "",
		"grpc later":     `user "later" may not run flotilla|status: it needs the rule "+flotilla|status"`,
		"grpc later-off": `user "later-off" does not exist, or is off`,
		"grpc impostor":  `one of its calls is only for nodes, and "impostor" is none`,
		"redis x":        `it gives no password, and there is no user "x" for its certificate`,
		"redis app":      "",
	}
	if got := w.clientProblems(); !maps.Equal(got, want) {
		t.Errorf("the problems are\n%q, want\n%q", got, want)
	}

	encoded := w.EncodeClients()
	if w.EncodeClients() != nil {
		t.Error("a record that has not changed is encoded again")
	}
	w.Guard = New(w.options)
	if err := w.DecodeClients(encoded); err != nil {
		t.Fatal(err)
	}
	if got := w.clientProblems(); !maps.Equal(got, want) {
		t.Errorf("after a restart the problems are\n%q, want\n%q", got, want)
	}

	w.setUser("default", "on nopass")
	if got := w.clientProblems()["redis x"]; got != "" {
		t.Errorf("an operator has opened default, but a client without a password has the problem: %s", got)
	}
	w.setUser("default", "on >password")
	if w.clientProblems()["redis x"] == "" {
		t.Error("default has a password, but a client without one has no problem")
	}
	w.shardMap.Access.Nodes = []shardmap.NodeCertificate{{Node: 1, Name: "n1"}}
	w.setUser("default", "on nopass")
	if w.clientProblems()["redis x"] == "" {
		t.Error("at feature level 9, a client without a user or a password has no problem")
	}
}

func TestAnOpenDefaultHoldsUpTheUpgradeAlthoughRightsAreEnforced(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	w.call(callFrom(userCert("refused")), v1.Cluster_GetStatus_FullMethodName, nil)
	w.SawUnnamed(userCert("cache"), clientAddr)
	if all := w.ClientsWithoutUser(); len(all) > 0 {
		t.Errorf("default is closed, but the upgrade would lock out %v", all)
	}
	w.setUser("default", "-flushall")
	if all := w.ClientsWithoutUser(); len(all) != 1 || string(all[0].Name) != "cache" {
		t.Errorf("the upgrade would lock out %v, want only cache", all)
	}
	w.call(callFrom(userCert("default")), v1.Cluster_GetStatus_FullMethodName, nil)
	if all := w.ClientsWithoutUser(); len(all) != 2 {
		t.Errorf("the upgrade would lock out %v, want a certificate called default too", all)
	}
}

func TestTheRecordOfClientsIsBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorldWithUsers(t, false /* enforced */)
		for i := range clientsMax + 1 {
			w.SawUnnamed(userCert(fmt.Sprint(i)), clientAddr)
			time.Sleep(time.Second)
		}
		all := w.clientProblems()
		if _, hasOldest := all["redis 0"]; hasOldest || len(all) != clientsMax {
			t.Errorf("%d clients are recorded, the oldest among them: %v", len(all), hasOldest)
		}
		time.Sleep(clientsKept)
		if all := w.clientProblems(); len(all) > 0 {
			t.Errorf("%d clients are left after a week", len(all))
		}
	})
}

func TestWarnings(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	if all := w.warnings(); len(all) > 0 {
		t.Errorf("nothing is open, but: %q", all)
	}
	w.setUser("open", "on nopass")
	w.options.RedisPasswords = access.HashNodePasswords("secret", "")
	for world, words := range map[*world][]string{w: {`log in as "open"`, "--resp-password-file"}, newWorldWithUsers(t, false /* enforced */): {"web page"}, newWorld(t, false /* hasTLS */): {"without TLS"}} {
		for _, word := range words {
			if all := world.warnings(); !strings.Contains(strings.Join(all, "\n"), word) {
				t.Errorf("none of the warnings %q has %q", all, word)
			}
		}
	}
}

// TestAClientWithTheCommonNameOfTheNodesIsNone uses one common name for all certificates.
func TestAClientWithTheCommonNameOfTheNodesIsNone(t *testing.T) {
	ofNode, ofApp := certificateFor("flotilla", "n1.test"), certificateFor("flotilla", "app.svc")
	status := func(w *world, c *x509.Certificate) { w.call(callFrom(c), v1.Cluster_GetStatus_FullMethodName, nil) }
	stored := func(port string, needs permission) func(*world) {
		return func(w *world) { w.clients.noteCall(clientKey{Port: port, Name: "flotilla"}, needs) }
	}
	for name, c := range map[string]struct {
		call   func(*world)
		isNode bool
	}{
		"a node's host":              {func(w *world) { status(w, ofNode) }, true},
		"another host":               {func(w *world) { status(w, ofApp) }, false},
		"both":                       {func(w *world) { status(w, ofApp); status(w, ofNode) }, false},
		"a server at the Redis port": {func(w *world) { w.SawUnnamed(ofApp, clientAddr) }, true},
		"a client at the Redis port": {func(w *world) { w.SawUnnamed(userCert("flotilla"), clientAddr) }, false},
		"a client of 0.8.0":          {stored(portGRPC, needKeys), false},
		"init at 0.8.0":              {stored(portGRPC, needChange), true},
	} {
		w := newWorldWithUsers(t, false /* enforced */)
		c.call(w)
		w.shardMap.Level = protocol.Level9
		w.shardMap.Access.Nodes = []shardmap.NodeCertificate{{Node: 1, Name: "flotilla"}}
		w.publish()
		problems := w.clientProblems()
		if hasProblem := problems["grpc flotilla"]+problems["redis flotilla"] != ""; hasProblem == c.isNode {
			t.Errorf("%s: the problems are %q", name, problems)
		}
	}
}
