//go:build process

package readme

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
)

// devPort is the default of --base-port, and of the port in --server.
const devPort = 7000

// ports maps the base ports on a page to free ports. The test then neither needs the page's ports nor touches a
// cluster that uses them.
type ports map[int]int

func newPorts(t *testing.T, bases ...int) ports {
	t.Helper()
	p := make(ports)
	for _, base := range bases {
		p[base] = porttest.ReserveDevBlock(t)
	}
	return p
}

// terminal returns a terminal whose commands go to the test's cluster by default.
func (p ports) terminal(dir string) terminal {
	return terminal{dir: dir, env: []string{fmt.Sprint("FLOTILLA_SERVER=127.0.0.1:", p[devPort])}}
}

var fourDigits = regexp.MustCompile(`\b\d{4}\b`)

var devCommand = regexp.MustCompile(`flotilla dev($| -)`)

// isDev reports whether a command runs a development cluster. Subcommands such as dev add do not.
func (c command) isDev() bool { return devCommand.MatchString(c.text) }

// translate replaces the ports in a command and in its output.
func (p ports) translate(c command) command {
	if c.isDev() && !strings.Contains(c.text, "--base-port") {
		c.text += fmt.Sprint(" --base-port ", devPort)
	}
	return c.withEdit(func(text string) string { return fourDigits.ReplaceAllStringFunc(text, p.translatePort) })
}

func (p ports) translatePort(number string) string {
	n, _ := strconv.Atoi(number) // cannot fail, because number has only digits
	for pageBase, freeBase := range p {
		if n >= pageBase && n < pageBase+porttest.DevPorts {
			return strconv.Itoa(n - pageBase + freeBase)
		}
	}
	return number
}

// withEdit returns a copy of the command with the function edit applied to its text and to each line of its output.
func (c command) withEdit(edit func(string) string) command {
	c.text = edit(c.text)
	c.shownOutput = slices.Clone(c.shownOutput)
	for i, line := range c.shownOutput {
		c.shownOutput[i] = edit(line)
	}
	return c
}
