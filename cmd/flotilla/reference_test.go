package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/testkit/reference"
)

func TestCommandReference(t *testing.T) {
	for _, variable := range os.Environ() { // These variables would change the defaults.
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "FLOTILLA_") {
			t.Setenv(name, "")
		}
	}
	root := newRootCommand()
	var page strings.Builder
	page.WriteString("# Commands and flags\n\n`flotilla COMMAND --help` has a longer description of each command. " +
		"A flag marked † also applies to the commands below its own.\n\n")
	var links []string
	for _, c := range root.Commands() {
		if c.IsAvailableCommand() {
			links = append(links, fmt.Sprintf("[%s](#flotilla-%[1]s)", c.Name()))
		}
	}
	fmt.Fprintln(&page, strings.Join(links, " · "))
	writeCommandReference(&page, root)
	reference.Check(t, "../../docs/reference/commands.md", page.String())
}

func writeCommandReference(page *strings.Builder, c *cobra.Command) {
	level := strings.Repeat("#", max(2, len(strings.Fields(c.CommandPath()))))
	fmt.Fprintf(page, "\n%s %s\n\n%s.\n", level, c.CommandPath(), reference.Cell(c.Short))
	if _, arguments, ok := strings.Cut(c.Use, " "); ok {
		fmt.Fprintf(page, "\n`%s %s`\n", c.CommandPath(), arguments)
	}
	if c.HasAvailableLocalFlags() {
		page.WriteString("\n| flag | default | meaning |\n|---|---|---|\n")
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			page.WriteString(flagReference(f, c.HasSubCommands() && c.PersistentFlags().Lookup(f.Name) != nil))
		}
	})
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() {
			writeCommandReference(page, sub)
		}
	}
}

func flagReference(f *pflag.Flag, inherited bool) string {
	value, usage := pflag.UnquoteUsage(f)
	name := "`" + strings.TrimSpace("--"+f.Name+" "+reference.Cell(value)) + "`"
	if f.Shorthand != "" {
		name = "`-" + f.Shorthand + "`, " + name
	}
	if inherited {
		name += " †"
	}
	defaultText := f.DefValue
	if slices.Contains([]string{"false", "0", "0s", "[]"}, defaultText) {
		defaultText = ""
	}
	return fmt.Sprintf("| %s | %s | %s |\n", name, reference.Cell(defaultText), reference.Cell(usage))
}
