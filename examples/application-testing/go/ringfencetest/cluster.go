// Package ringfencetest runs disposable brokers for one test. Copy it into your project.
package ringfencetest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// Options are those of a scenario, such as "topic". {"after": 2} hits the third request, and
// {"probability": 0.3, "seed": 7} the same random ones in each run. "client_id" and "group" narrow it
// to one client, and "duration_ms" ends it.
type Options map[string]any

// Cluster is a running `ringfence dev`. Its methods fail the test on any error.
type Cluster struct {
	BootstrapServers string `json:"kafka"`
	Admin            string `json:"admin"`
	t                testing.TB
}

// Start runs `ringfence dev` with the given flags until the test ends.
func Start(t testing.TB, flags ...string) *Cluster {
	t.Helper()
	c := &Cluster{t: t}
	program := cmp.Or(os.Getenv("RINGFENCE"), "ringfence")
	cmd := exec.Command(program, append([]string{"dev", "--json", "--stop-on-eof"}, flags...)...)
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	c.check("open a pipe", err)
	// Its input closes even if this process is killed.
	_, err = cmd.StdinPipe()
	c.check("open a pipe", err)
	c.check("start", cmd.Start())
	t.Cleanup(func() {
		// SIGTERM lets it remove its data directory.
		c.check("stop", cmd.Process.Signal(syscall.SIGTERM))
		c.check("exit", cmd.Wait())
	})
	c.check("wait until ready", json.NewDecoder(stdout).Decode(c))
	return c
}

// Inject starts a scenario.
func (c *Cluster) Inject(scenario string, options Options) {
	c.t.Helper()
	fields := Options{"scenario": scenario}
	maps.Copy(fields, options)
	body, err := json.Marshal(fields)
	c.check("encode the scenario", err)
	c.request(http.MethodPost, "", body)
}

// Fired reports how often the scenario has fired since the last Clear.
func (c *Cluster) Fired(scenario string) int {
	c.t.Helper()
	var faults struct {
		Scenarios []struct {
			Scenario string
			Fired    int
		}
	}
	c.check("decode the faults", json.Unmarshal(c.request(http.MethodGet, "", nil), &faults))
	fired := 0
	for _, entry := range faults.Scenarios {
		if entry.Scenario == scenario {
			fired += entry.Fired
		}
	}
	return fired
}

// Wait returns once the scenario has fired that often, and fails the test after 30 s.
func (c *Cluster) Wait(scenario string, fired int) {
	c.t.Helper()
	c.request(http.MethodGet, fmt.Sprintf("?wait=%s&fired=%d", scenario, fired), nil)
}

// Clear ends all scenarios, and waits for crashed brokers to restart.
func (c *Cluster) Clear() {
	c.t.Helper()
	c.request(http.MethodDelete, "", nil)
	c.request(http.MethodGet, "", nil)
}

func (c *Cluster) request(method, query string, body []byte) []byte {
	c.t.Helper()
	request, err := http.NewRequest(method, "http://"+c.Admin+"/api/v1/faults"+query, bytes.NewReader(body))
	c.check("build the request", err)
	request.Header.Set("Content-Type", "application/json")
	// A pooled connection would not survive a broker's crash.
	request.Close = true
	response, err := (&http.Client{Timeout: time.Minute}).Do(request)
	c.check("send the request", err)
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	c.check("read the response", err)
	if response.StatusCode != http.StatusOK {
		c.t.Fatalf("ringfence: %s faults: %s %s", method, response.Status, content)
	}
	return content
}

func (c *Cluster) check(action string, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("ringfence: %s: %v", action, err)
	}
}
