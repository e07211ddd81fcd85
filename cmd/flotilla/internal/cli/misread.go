package cli

import (
	"errors"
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

// flagsThatProtect lose their protection, or select other data, if they are left out. In a script, a variable that is not
// set must not do that.
var flagsThatProtect = []string{
	"key-file", "gossip-key-file", "password-file", "resp-password", "resp-password-file", "http-password-file",
	"at", "backup", "cluster",
}

var errEmptyFlag = errors.New("is empty: give it a value, or leave it out")

// nonEmptyFlag is a flag that refuses the empty string.
type nonEmptyFlag struct{ pflag.Value }

// Set implements pflag.Value.
func (f nonEmptyFlag) Set(text string) error {
	if text == "" {
		return errEmptyFlag
	}
	return f.Value.Set(text)
}

// GuardFlags keeps the flags of a command and its subcommands from misreading leading zeros and empty values.
func GuardFlags(c *cobra.Command) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		switch kind := strings.TrimRight(f.Value.Type(), "0123456789"); {
		case kind == "int" || kind == "uint":
			f.Value = decimalFlag{f.Value}
		case slices.Contains(flagsThatProtect, f.Name):
			f.Value = nonEmptyFlag{f.Value}
		}
	})
	for _, sub := range c.Commands() {
		GuardFlags(sub)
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
