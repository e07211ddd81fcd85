//go:build browser

package browser

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// darkPixelsScript counts the pixels of the map that have one of the three strongest colours.
const darkPixelsScript = `(() => {
	const canvas = document.querySelector('#cells canvas');
	const {data} = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
	return data.filter((red, i) => i % 4 === 0 && data[i + 3] === 255 && red > 100 && data[i + 2] < 16).length;
})()`

// TestUsage checks that the page of a real cluster measures only after a click, and shows a large list.
func TestUsage(t *testing.T) {
	needBrowser(t)
	c := processes.BootstrapDev(t, 1, cluster.Shape{Shards: 64})
	pipe := c.Redis(0).Pipeline()
	for i := range 3000 {
		pipe.Set(t.Context(), fmt.Sprintf("app:%s:%d", []string{"user", "user", "cart"}[i%3], i), strings.Repeat("v", 100), 0)
	}
	pipe.Set(t.Context(), hostileName+":\u202e\xff", strings.Repeat("v", 9000), 0)
	pipe.Set(t.Context(), strings.Repeat("long", 5000), "v", 0)
	if _, err := pipe.Exec(t.Context()); err != nil {
		t.Fatal(err)
	}
	queue := c.RedisWith(redis.Options{Addr: c.RESP(0), DB: 3})
	if err := queue.RPush(t.Context(), "queue:mails", slices.Repeat([]any{strings.Repeat("j", 500)}, 1500)...).Err(); err != nil {
		t.Fatal(err)
	}
	for _, width := range []int64{1440, 1900, 390} {
		page := (&site{t: t, addr: c.HTTP(0)}).tab(width, 1400)
		page.waitText("#summary", "serve")
		samples := func() int {
			return js[int](page, "performance.getEntriesByType('resource').filter(e => e.name.endsWith('/usage')).length")
		}
		if n := samples(); n != 0 {
			t.Errorf("the page has taken %d samples by itself", n)
		}
		page.do(chromedp.Click(chromedp.CSS("[name=colour][value=size]")))
		page.waitText("#usage", "3003 keys", "queue:mails", "1,500 elements", "app:cart:", `"`+hostileName+`:\u202e\xff"`, "Every key was read")
		page.waitText("#usage-says", strings.SplitN(c.MustRun("usage"), "\n", 2)[0])
		page.waitText("#usage", "Prefix", "Largest keys")
		page.waitText("#legend", "small to large")
		page.screenshot(fmt.Sprint("usage-", width))
		if cut := js[string](page, truncatedElementsScript); cut != "" || !js[bool](page, "document.documentElement.scrollWidth <= innerWidth") {
			t.Errorf("at a width of %d, the page is too wide, or these lines are cut:\n%s", width, cut)
		}
		if js[int](page, darkPixelsScript) == 0 {
			t.Error("no shard stands out")
		}
		if n := samples(); n != 1 {
			t.Errorf("the page has taken %d samples after one click", n)
		}
	}
}
