package concurtest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// The ports are below the ephemeral range, so that no connection takes that of a stopped node.
const firstPort, portCount = 10_000, 10_000

// timeoutExitCode is the exit code of a command whose wait time has passed.
const timeoutExitCode = 2

var errExited = errors.New("the node has exited")

// A node is one `concur serve`, which may be started repeatedly.
type node struct {
	program   string
	arguments []string
	endpoint  string
	logPath   string

	// process is nil while the node is stopped.
	process *os.Process
	exited  chan struct{}
}

func defineNodes(program, directory string, count int, flags []string) ([]*node, error) {
	addresses, err := freeAddresses(2 * count)
	if err != nil {
		return nil, err
	}
	clients, peers := addresses[:count], addresses[count:]
	var nodeList []string
	for index, peer := range peers {
		nodeList = append(nodeList, fmt.Sprintf("n%d=http://%s", index+1, peer))
	}

	var nodes []*node
	for index, client := range clients {
		name := fmt.Sprint("n", index+1)
		arguments := []string{
			"serve", "--until-stdin-ends",
			"--nodes", strings.Join(nodeList, ","),
			"--name", name,
			"--data-dir", filepath.Join(directory, name),
			"--listen-peer-urls", "http://" + peers[index],
			"--listen-client-urls", "http://" + client,
			"--advertise-client-urls", "http://" + client,
		}
		nodes = append(nodes, &node{
			program:   program,
			arguments: append(arguments, flags...),
			endpoint:  client,
			logPath:   filepath.Join(directory, name+".log"),
		})
	}
	return nodes, nil
}

func freeAddresses(count int) (addresses []string, err error) {
	for _, offset := range rand.Perm(portCount) {
		var listener net.Listener
		if listener, err = net.Listen("tcp", fmt.Sprint("127.0.0.1:", firstPort+offset)); err != nil {
			continue
		}
		listener.Close()
		if addresses = append(addresses, listener.Addr().String()); len(addresses) == count {
			return addresses, nil
		}
	}
	return nil, fmt.Errorf("too few loopback ports are free: %w", err)
}

// startAll starts the stopped nodes, and waits until all serve.
func startAll(nodes []*node) error {
	for _, n := range nodes {
		if err := n.start(); err != nil {
			return err
		}
	}

	deadline := time.Now().Add(waitTimeMax)
	for {
		for _, n := range nodes {
			select {
			case <-n.exited:
				return n.withLog(errExited)
			default:
			}
		}
		waiting := slices.IndexFunc(nodes, func(n *node) bool { return !n.isReady() })
		if waiting < 0 {
			return nil
		} else if time.Now().After(deadline) {
			return nodes[waiting].withLog(fmt.Errorf("the node does not serve after %v", waitTimeMax))
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (n *node) start() error {
	if n.process != nil {
		return nil
	}
	log, err := os.Create(n.logPath)
	if err != nil {
		return err
	}
	defer log.Close()

	command := exec.Command(n.program, n.arguments...)
	command.Stdout, command.Stderr = log, log
	command.Env = cleanEnvironment()
	// The pipe ends the node if the test's process dies.
	if _, err := command.StdinPipe(); err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return err
	}

	exited := make(chan struct{})
	n.process, n.exited = command.Process, exited
	go func() {
		command.Wait()
		close(exited)
	}()
	return nil
}

func (n *node) kill() {
	if n.process != nil {
		n.process.Kill()
		<-n.exited
		n.process = nil
	}
}

func (n *node) isReady() bool {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 5 * time.Second}
	response, err := client.Get("http://" + n.endpoint + "/readyz/node")
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// waitUntilSettled waits until the cluster has no change of its own pending.
func (n *node) waitUntilSettled() error {
	limit := fmt.Sprint(waitTimeMax.Seconds())
	command := exec.Command(n.program, "node", "list", "--settled", "--endpoints", n.endpoint, "--timeout", limit, "--wait-time", limit)
	command.Env = cleanEnvironment()
	output, _ := command.CombinedOutput()

	// Any other failure is a refusal, as from a cluster that the test's flags have protected.
	if command.ProcessState.ExitCode() == timeoutExitCode {
		return n.withLog(fmt.Errorf("the cluster has not settled: %s", output))
	}
	return nil
}

// cleanEnvironment leaves out the developer's own settings, which would become the program's flags.
func cleanEnvironment() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CONCUR_") || strings.HasPrefix(variable, "ETCD_")
	})
}

func (n *node) withLog(err error) error {
	log, _ := os.ReadFile(n.logPath)
	return fmt.Errorf("%s: %w; its log is:\n%s", n.endpoint, err, log)
}
