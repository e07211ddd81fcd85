//go:build browser

package browser

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

var screenshots = flag.String("screenshots", "", "write pictures of the main states to this `directory`")

// browser is the context of the Chromium process that all tests share. It is nil if Chromium is not
// installed.
var browser context.Context

func needBrowser(t *testing.T) {
	t.Helper()
	if browser == nil {
		t.Skip("chromium is not installed")
	}
}

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(run(m))
}

func run(m *testing.M) int {
	path, err := exec.LookPath("chromium")
	if err != nil {
		return m.Run()
	}
	if *screenshots != "" {
		if err := os.MkdirAll(*screenshots, 0o755); err != nil {
			fmt.Println(err)
			return 1
		}
	}
	data, err := os.MkdirTemp("", "flotilla-browser-")
	if err != nil {
		fmt.Println(err)
		return 1
	}
	defer os.RemoveAll(data)
	options := []chromedp.ExecAllocatorOption{chromedp.ExecPath(path), chromedp.UserDataDir(data), chromedp.Headless, chromedp.DisableGPU, chromedp.NoFirstRun,
		chromedp.WSURLReadTimeout(wait.Deadline)}
	for _, name := range []string{"disable-background-networking", "disable-component-update", "disable-sync", "disable-quic"} {
		options = append(options, chromedp.Flag(name, true))
	}
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}
	allocator, stop := chromedp.NewExecAllocator(context.Background(), options...)
	defer stop()
	var closeBrowser context.CancelFunc
	browser, closeBrowser = chromedp.NewContext(allocator)
	defer closeBrowser()
	if err := chromedp.Do(browser); err != nil {
		fmt.Println("chromium does not start:", err)
		return 1
	}
	return m.Run()
}

// tab is an open page. The test fails if the page logs an error.
type tab struct {
	t   *testing.T
	ctx context.Context
}

// tab opens the page in a new tab, whose width and height are given in pixels.
func (s *site) tab(width, height int64) *tab {
	needBrowser(s.t)
	ctx, closeTab := chromedp.NewContext(browser)
	p := &tab{t: s.t, ctx: ctx}
	messages := chromedp.Console(ctx)
	consoleDone := make(chan struct{})
	go func() {
		defer close(consoleDone)
		for message, err := range messages {
			// A network error is expected if a node does not respond, and is not the page's fault.
			if err == nil && message.Source != "network" {
				s.t.Errorf("the browser complains: %v", message)
			}
		}
	}()
	s.t.Cleanup(func() {
		closeTab()
		<-consoleDone
	})
	p.do(chromedp.EmulateViewport(width, height), chromedp.Navigate("http://"+s.addr+"/"))
	return p
}

func (p *tab) do(actions ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, wait.Deadline)
	defer cancel()
	if err := chromedp.Do(ctx, actions...); err != nil {
		p.t.Fatal(err)
	}
}

// evaluate runs an action that has a result.
func evaluate[T any](p *tab, action chromedp.Action[T]) T {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, wait.Deadline)
	defer cancel()
	value, err := chromedp.Run(ctx, action)
	if err != nil {
		p.t.Fatal(err)
	}
	return value
}

// js evaluates a JavaScript expression in the page.
func js[T any](p *tab, expression string) T {
	p.t.Helper()
	return evaluate(p, chromedp.Evaluate[T](expression))
}

// waitText waits until the visible text of an element contains all parts.
func (p *tab) waitText(selector string, parts ...string) {
	p.t.Helper()
	name, _ := json.Marshal(selector)
	wait.NoError(p.t, func() error {
		text := strings.Join(strings.Fields(js[string](p, fmt.Sprintf("document.querySelector(%s)?.innerText ?? 'nothing'", name))), " ")
		if !hasAll(text, parts) {
			return fmt.Errorf("%s reads %q, want %q", selector, text, parts)
		}
		return nil
	})
}

func hasAll(text string, parts []string) bool {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}

func (p *tab) useDarkMode() {
	p.t.Helper()
	features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: "dark"}}
	if _, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features}); err != nil {
		p.t.Fatal(err)
	}
}

// screenshot saves a screenshot if -screenshots is set.
func (p *tab) screenshot(name string) {
	p.t.Helper()
	if *screenshots == "" {
		return
	}
	time.Sleep(400 * time.Millisecond) // the page's transitions take 300 ms
	if err := os.WriteFile(filepath.Join(*screenshots, name+".png"), evaluate(p, chromedp.CaptureScreenshot()), 0o644); err != nil {
		p.t.Fatal(err)
	}
}
