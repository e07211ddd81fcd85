package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/clientzone"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// WarnOfSizes prints a warning for each of the named flags whose size probably lacks its unit.
func WarnOfSizes(c *cobra.Command, names ...string) {
	for _, name := range names {
		text := c.Flag(name).Value.String()
		if doubt := bytesize.Doubt(text); doubt != "" {
			fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: --%s %s %s: write a size such as 64MiB\n", name, text, doubt)
		}
	}
}

// decimalFlag is an integer flag that ignores leading zeros. Package pflag would read 010 as the octal number 8.
type decimalFlag struct{ pflag.Value }

var leadingZeros = regexp.MustCompile(`^([-+]?)0+(\d+)$`)

// Set implements pflag.Value.
func (f decimalFlag) Set(text string) error {
	return f.Value.Set(leadingZeros.ReplaceAllString(text, "$1$2"))
}

// UseDecimalFlags makes each integer flag of a command and its subcommands a decimalFlag.
func UseDecimalFlags(c *cobra.Command) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if kind := strings.TrimRight(f.Value.Type(), "0123456789"); kind == "int" || kind == "uint" {
			f.Value = decimalFlag{f.Value}
		}
	})
	for _, sub := range c.Commands() {
		UseDecimalFlags(sub)
	}
}

// WarnOfClientZone warns if no node is in the zone that the environment names. The map may be nil.
func WarnOfClientZone(stderr io.Writer, m *shardmap.Map) {
	zone := clientzone.FromEnv()
	if zone != "" && m != nil && !slices.ContainsFunc(m.Nodes, func(n shardmap.Node) bool { return n.Zone == zone }) {
		fmt.Fprintf(stderr, "flotilla: warning: %s=%q has no effect, because no node is in that zone; flotilla status shows the zones\n",
			clientzone.Env, zone)
	}
}
