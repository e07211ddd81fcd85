package etcdport

import (
	"fmt"
	"strings"
	"testing"
)

func TestEtcdNameFromTheAuthorityHeader(t *testing.T) {
	for authority, want := range map[string]string{
		"":                       "",
		"Team-A.etcd.test:2379":  "team-a",
		"[fe80::1%25eth0]:2379":  "",
		"http://127.0.0.1:2379":  "",
		"https://a.n1.test:2379": "a",
		"#initially=[10.0.0.1:2379;10.0.0.2:2379]":           "",
		"#initially=[[::1]:2379]":                            "",
		"#initially=[http://a.n1.test:1;http://a.n2.test:1]": "a",
		"10.0.0.1:2379,10.0.0.2:2379":                        "",
		"10.0.0.1:2379%2C10.0.0.2:2379":                      "",
		"%5B::1%5D:2379%2C%5B::2%5D:2379":                    "",
	} {
		if got, err := etcdAt(endpointsOf(authority)[0]); got != want || err != nil {
			t.Errorf("%q names %q (%v), want %q", authority, got, err, want)
		}
	}
}

func TestAddressesAdvertisedToAClient(t *testing.T) {
	for _, c := range []struct{ dialed, nodes, want string }{
		{"10.0.0.1:1", "10.0.0.1:1 10.0.0.2:2", "10.0.0.1:1 10.0.0.2:2"},
		{"10.0.0.1:1,10.0.0.2:1", "10.0.0.1:1 10.0.0.2:1 10.0.0.3:1", "10.0.0.1:1 10.0.0.2:1 10.0.0.3:1"},
		{"localhost:1", "127.0.0.1:1 127.0.0.1:2", "localhost:1 localhost:2"},
		{"a.localhost:1", "127.0.0.1:1 127.0.0.1:2", "a.localhost:1 a.localhost:2"},
		{"A.n1.test:1", "n1.test:1 N2.test:1 10.0.0.3:1 [::1]:1", "A.n1.test:1 a.n2.test:1"},
		// The label n2 would be mistaken for the name of a virtual etcd.
		{"10.0.0.1:1", "10.0.0.1:1 n2.test:1", "10.0.0.1:1"},
		{"n1.test:1", "n1.test:1 n2.test:1", "n1.test:1"},
		// The client uses a name that resolves to all nodes.
		{"a.etcd.test:1", "n1.test:1 n2.test:1", "a.etcd.test:1"},
		// The client uses a load balancer.
		{"10.9.9.9:1", "10.0.0.1:1 10.0.0.2:1", "10.9.9.9:1"},
		// The client uses a forwarded port.
		{"10.0.0.1:31000", "10.0.0.1:1 10.0.0.2:1", "10.0.0.1:31000"},
	} {
		got := strings.Join(addressesFor(endpointsOf(c.dialed), "a", strings.Fields(c.nodes), nil), " ")
		if got != c.want {
			t.Errorf("%s with the nodes %s: got %s, want %s", c.dialed, c.nodes, got, c.want)
		}
	}
	var nodes []string
	for i := range 200 {
		nodes = append(nodes, fmt.Sprintf("10.0.0.%d:1", i))
	}
	addrsOfA, addrsOfB := addressesFor(nodes[:1], "a", nodes, nil), addressesFor(nodes[:1], "b", nodes, nil)
	if len(addrsOfA) != urlsMax || fmt.Sprint(addrsOfA) == fmt.Sprint(addrsOfB) {
		t.Errorf("two etcds in a large cluster get the addresses %s and %s, want urlsMax each and different lists", addrsOfA, addrsOfB)
	}
}

func TestAddressesGetTheirMissingPort(t *testing.T) {
	nodes := []string{"10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:3", "N3.test:4", "[fd00::4]:5"}
	for authority, want := range map[string]string{
		"10.0.0.1":           "10.0.0.1:1",
		"10.0.0.1:":          "10.0.0.1:1",
		"10.0.0.1:9":         "10.0.0.1:9",
		"http://10.0.0.2":    "10.0.0.2:3",
		"10.0.0.2,10.0.0.1,": "10.0.0.2:3 10.0.0.1:1",
		"a.n3.test":          "a.n3.test:4",
		"fd00::4":            "[fd00::4]:5",
		"[fd00::4]":          "[fd00::4]:5",
		"fe80::1%eth0":       "[fe80::1%eth0]:1",
		"localhost":          "localhost:1",
		"a.balancer.test":    "a.balancer.test:1",
		"":                   "10.0.0.1:1",
	} {
		if got := strings.Join(dialedAddrs(t.Context(), endpointsOf(authority), nodes), " "); got != want {
			t.Errorf("%q: got %s, want %s", authority, got, want)
		}
	}
}
