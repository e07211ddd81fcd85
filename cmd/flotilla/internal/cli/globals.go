package cli

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// Globals holds the flags that commands share: those for connecting to the cluster, and --output. It also holds the
// outcome of an order.
type Globals struct {
	Cluster admin.Client
	Output  string
	Order   orderOutcome
}

// AddOutputFlag adds --output to a command that prints a result.
func (g *Globals) AddOutputFlag(command *cobra.Command) {
	command.Flags().StringVarP(&g.Output, "output", "o", "table", "output format: `table|json`")
	prepare := command.PreRunE
	command.PreRunE = func(c *cobra.Command, args []string) error {
		if g.Output != "table" && g.Output != "json" {
			return Usagef("-o %q: want table or json", g.Output)
		}
		if prepare == nil {
			return nil
		}
		return prepare(c, args)
	}
}

// DataTimeoutDefault is the default of --timeout of the data commands.
const DataTimeoutDefault = 10 * time.Second
