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

	"github.com/chromedp/cdproto/cdp"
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
	for _, name := range []string{"disable-background-networking", "disable-component-update", "disable-sync", "disable-quic", "ignore-certificate-errors"} {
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
	return openTab(s.t, "http://"+s.addr+"/", width, height)
}

// phone opens the page on a small touch screen.
func (s *site) phone() *tab {
	return openTab(s.t, "http://"+s.addr+"/", 390, 700, chromedp.EmulateMobile, chromedp.EmulateTouch)
}

func openTab(t *testing.T, url string, width, height int64, options ...chromedp.EmulateViewportOption) *tab {
	needBrowser(t)
	ctx, closeTab := chromedp.NewContext(browser)
	p := &tab{t: t, ctx: ctx}
	messages := chromedp.Console(ctx)
	consoleDone := make(chan struct{})
	go func() {
		defer close(consoleDone)
		for message, err := range messages {
			// A network error is expected if a node does not respond, and is not the page's fault.
			if err == nil && message.Source != "network" {
				t.Errorf("the browser complains: %v", message)
			}
		}
	}()
	t.Cleanup(func() {
		closeTab()
		<-consoleDone
	})
	p.do(chromedp.EmulateViewport(width, height, options...), chromedp.Navigate(url))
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

// text returns the visible text of an element, with single spaces.
func (p *tab) text(selector string) string {
	p.t.Helper()
	name, _ := json.Marshal(selector)
	return strings.Join(strings.Fields(js[string](p, fmt.Sprintf("document.querySelector(%s)?.innerText ?? 'nothing'", name))), " ")
}

// wantNoText checks that the visible text of an element contains none of the parts.
func (p *tab) wantNoText(selector string, parts ...string) {
	p.t.Helper()
	for _, part := range parts {
		if text := p.text(selector); strings.Contains(text, part) {
			p.t.Errorf("%s reads %q, want no %q", selector, text, part)
		}
	}
}

// waitTrue waits until a JavaScript expression is true.
func (p *tab) waitTrue(expression string) {
	p.t.Helper()
	wait.For(p.t, expression, func() bool { return js[bool](p, "Boolean("+expression+")") })
}

// find types a text into Find.
func (p *tab) find(text string) {
	p.t.Helper()
	js[any](p, "document.querySelector('#find').value = ''")
	p.do(chromedp.SendKeys(chromedp.CSS("#find"), text+"\r"))
}

// waitText waits until the visible text of an element contains all parts.
func (p *tab) waitText(selector string, parts ...string) {
	p.t.Helper()
	wait.NoError(p.t, func() error {
		if text := p.text(selector); !hasAll(text, parts) {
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
	call(p, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features})
}

// call sends a command of the DevTools protocol.
func call[P any](p *tab, command cdp.Command[P, cdp.Empty], params P) {
	p.t.Helper()
	if _, err := chromedp.Call(p.ctx, command, params); err != nil {
		p.t.Fatal(err)
	}
}

// waitFrames waits until the browser has drawn the page, because it sends a wheel or a touch to what it has drawn.
func (p *tab) waitFrames() {
	p.t.Helper()
	js[int](p, "window.isDrawn = false, requestAnimationFrame(() => requestAnimationFrame(() => { isDrawn = true; }))")
	p.waitTrue("isDrawn")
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
