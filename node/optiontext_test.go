package node

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

func TestNodesWithLatin1OptionsFormACluster(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.openEtcd(func(_ int, o *Options) {
			o.Name = strings.ReplaceAll(o.Name, "ü", "\xfc")
			o.Zone = "z\xfcrich"
		})
		for range 2 {
			i := cl.AddNode()
			cl.Nodes[i].Name += "ü"
		}
		nodes := cl.createClusterAs(2, cluster.Shape{Replicas: 1})
		// An earlier release has stored the name with a replacement character.
		succeed(nodes[0].identity.modify(func(i *logstore.Identity) { i.Name = "n1\ufffd" }))(t)
		nodes[0].stop()
		cl.start(0)
		cl.Settle()
		var got []string
		for _, n := range cl.Status().Nodes {
			got = append(got, n.Node.Name+" "+n.Node.Zone)
		}
		if want := []string{"n1ü zürich", "n2ü zürich"}; !slices.Equal(got, want) {
			t.Errorf("got the nodes %q, want %q", got, want)
		}
	})
}

func TestOddTextInOptionsIsReported(t *testing.T) {
	for _, c := range []struct {
		options Options
		want    string
	}{
		{Options{Name: "nü\ufffd", Zone: "rack 1", DataDir: "d\xfc", RespPassword: "\xfc"}, ""},
		{Options{Name: "é\xfc"}, "name=éü"},
		{Options{Advertise: "h\xf6st"}, `"h\xf6st" is not UTF-8`},
		{Options{Join: []string{"a:1", "h\xf6st:1"}}, `"h\xf6st:1" is not UTF-8`},
		{Options{Zone: "a\r"}, `zone="a\r"`},
		{Options{Zone: "a "}, `zone="a "`},
		{Options{Zone: "\ufeffa"}, `zone="\ufeffa"`},
	} {
		var log strings.Builder
		c.options.Logger = slog.New(slog.NewTextHandler(&log, nil))
		got, err := withValidText(c.options)
		if err != nil {
			log.WriteString(err.Error())
		}
		if !strings.Contains(log.String(), c.want) || (c.want == "") != (log.Len() == 0) {
			t.Errorf("got the log %q, want %q", &log, c.want)
		}
		if got.DataDir != c.options.DataDir || got.RespPassword != c.options.RespPassword {
			t.Errorf("the path or the password has changed: %q, %q", got.DataDir, got.RespPassword)
		}
	}
}
