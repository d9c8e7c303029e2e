// Stands in for the page's server on a static site, such as that of the documentation (decision 82). It answers the
// calls of the Experiments and Simulator tabs with the server's jobs, compiled to WebAssembly. Each job runs in a worker
// of its own, so the tab stays responsive and Cancel can end it.

/** The address of the WebAssembly. `.ci/docs.py` sets it; the page of a server has none. */
export const PROGRAM = document.documentElement.dataset.program;

const SEED_MAX = 2n ** 64n - 1n;

/** The job of a call, as JSON (crates/lab/experiments/src/job.rs). */
function jobOf(path, body) {
  if (path === '/api/sim/plan') {
    // JavaScript's numbers cannot hold all seeds.
    if (!/^\d+$/.test(body.seed) || BigInt(body.seed) > SEED_MAX) throw new Error(`seed must be an integer from 0 to ${SEED_MAX}`);
    return `{"Draw":${BigInt(body.seed)}}`;
  }
  const jobs = { '/api/experiments': 'Catalogue', '/api/sim/bugs': 'Bugs', '/api/sim/run': { Run: body }, '/api/sim/shrink': { Shrink: body } };
  return JSON.stringify(jobs[path] ?? { Experiment: [path.split('/').at(-1), body.variant] });
}

async function compile() {
  const response = await fetch(PROGRAM).catch(() => {
    throw new Error('The simulator could not be downloaded. Check your connection, and try again.');
  });
  if (response.status === 404) throw new Error('This site was built without the simulator. Build it with `bash .ci/docs --lab`.');
  if (!response.ok) throw new Error(`The simulator could not be downloaded: status ${response.status}.`);
  return WebAssembly.compile(await response.arrayBuffer()).catch((error) => {
    throw new Error(`This browser cannot run the simulator; try a newer one, or run \`quorate lab\`. ${error.message}`);
  });
}

let compiled;

/** Resolves to the body that the server would send, or throws an Error with a sentence for the reader. */
export const answer = async (path, body, signal) => run(jobOf(path, body), signal);

/** Resolves to the output of a job. */
export async function run(job, signal) {
  compiled ??= compile().catch((error) => {
    compiled = undefined;
    throw error;
  });
  const program = await compiled;
  signal?.throwIfAborted();
  const worker = new Worker(new URL('worker.js', import.meta.url), { type: 'module' });
  const { isOk, output, crash } = await new Promise((resolve, reject) => {
    worker.onmessage = ({ data }) => resolve(data);
    worker.onerror = () => reject(new Error('The simulator could not be started. Reload the page.'));
    signal?.addEventListener('abort', () => reject(signal.reason));
    worker.postMessage({ program, job });
  }).finally(() => worker.terminate());
  if (isOk) return output;
  throw new Error(crash ? `The simulation crashed: ${crash}. Shorten the plan, or run it with \`quorate sim\`.` : output);
}
