// A chart. The library is a megabyte of script, so it is loaded lazily and does not delay the rest of the page.
// The legend is HTML, because the library's own covers the axis as soon as it needs a second line.
export default {
  template: `
    <div>
      <div v-if="legend" class="legend">
        <button v-for="line in options.series" :key="line.name" type="button" :aria-pressed="!hidden[line.name]"
          :style="{ '--colour': line.itemStyle.color }" @click="toggle(line.name)">{{ line.name }}</button>
      </div>
      <div ref="plot" class="plot" role="img" :aria-label="label"></div>
      <div v-if="options.series.every((line) => !line.data.length)" class="no-data">No data yet</div>
    </div>
  `,
  props: { options: Object, label: String, legend: Boolean },
  data: () => ({ hidden: {} }),
  async mounted() {
    const { echarts } = await import("nicegui-echart");
    if (!this.$el.isConnected) return;
    this.chart = echarts.init(this.$refs.plot, null, { renderer: "svg" });
    this.draw();
    this.observer = new ResizeObserver(() => this.chart.resize());
    this.observer.observe(this.$refs.plot);
  },
  beforeUnmount() {
    this.observer?.disconnect();
    this.chart?.dispose();
  },
  watch: {
    options() {
      this.draw();
    },
  },
  methods: {
    toggle(name) {
      this.hidden[name] = !this.hidden[name];
      this.draw();
    },
    draw() {
      const series = this.options.series.filter((line) => !this.hidden[line.name]);
      const count = this.chart?.getOption()?.series?.length;
      this.chart?.setOption({ ...this.options, series }, { notMerge: count !== series.length });
    },
  },
};
