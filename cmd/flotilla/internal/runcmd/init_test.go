package runcmd

import (
	"testing"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func TestTheClusterNameComesFromTheEnvironment(t *testing.T) {
	t.Setenv("FLOTILLA_CLUSTER_NAME", "team/flotilla\r\n")
	for _, command := range []*cobra.Command{NewInitCommand(new(cli.Globals)), NewStartCommand(new(cli.Globals))} {
		if got := command.Flags().Lookup("cluster-name").Value.String(); got != "team/flotilla" {
			t.Errorf("%s has the cluster name %q, want that of the environment", command.Name(), got)
		}
	}
}
