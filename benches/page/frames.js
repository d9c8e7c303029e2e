// Runs in the page: counts its frames for some seconds, and checks that it was busy meanwhile.
async (seconds) => {
  const frame = () => new Promise(requestAnimationFrame);
  const stage = document.querySelector('q-stage');
  const before = stage.scene.end;
  const began = await frame();
  const gaps = [];
  let last = began;
  while (last - began < seconds * 1000) {
    const now = await frame();
    gaps.push(now - last);
    last = now;
  }
  if (!(stage.scene.messages.at(-1)?.t > before)) throw new Error('the page received no messages');
  gaps.sort((a, b) => a - b);
  const rates = stage.scene.charts
    .get('Throughput')
    .filter(({ t }) => t > before)
    .map(({ values }) => Math.max(...Object.values(values)));
  const shown = rates.reduce((sum, rate) => sum + rate, 0) / rates.length;
  const fps = (gaps.length * 1000) / (last - began);
  const p99 = gaps[Math.floor(gaps.length * 0.99)];
  return `${fps.toFixed(1)} frames/s, p99 ${p99.toFixed(0)} ms, longest ${gaps.at(-1).toFixed(0)} ms, shows ${shown.toFixed(0)} ops/s`;
};
